package vfs

import (
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// asyncLog is a Log that the kernel writes to by itself, while the goroutine waits
// as it does for a network connection. One that is blocked by a write keeps a
// processor from all others until the runtime notices, which takes about as long as
// the write: of several stores in a process some would begin only when others have
// ended.
type asyncLog struct {
	file   *os.File
	writes *asyncWrites
}

func (l *asyncLog) Begin(off int64, p []byte) error {
	if err := l.writes.begin(l.file.Fd(), off, p); err != nil {
		return &os.PathError{Op: "write", Path: l.file.Name(), Err: err}
	}
	return nil
}

func (l *asyncLog) Await() (ended bool, err error) {
	if ended, err = l.writes.await(); err != nil {
		err = &os.PathError{Op: "write", Path: l.file.Name(), Err: err}
	}
	return ended, err
}

func (l *asyncLog) Rouse() { l.writes.rouse() }

func (l *asyncLog) Close() error {
	l.writes.giveBack()
	return l.file.Close()
}

// asyncWrites is one of the kernel's contexts of asynchronous I/O, see io_setup(2),
// for one write at a time.
type asyncWrites struct {
	context *aioRing
	eventfd *os.File    // tells that there is something to see; nobody reads it
	roused  atomic.Bool // since await has returned

	// Of the goroutine that awaits.
	news  syscall.RawConn    // the eventfd
	look  func(uintptr) bool // hasNews, made once
	found bool               // an event
	event ioEvent

	mu      sync.Mutex // guards what follows
	request iocb
	list    [1]*iocb
	data    []byte // what is being written, so that it stays where it is
	left    bool   // await is to begin that
}

// aioRing is what a context points to: memory of the kernel, with the events behind it. Its form has
// been kept for programs that read it, as libaio does.
type aioRing struct {
	_, events    uint32
	head, tail   atomic.Uint32
	magic        uint32
	_, unknown   uint32 // features without which it can't be read
	headerLength uint32
}

const aioRingMagic = 0xa10a10a1

// take takes out the next event without a system call, if there is one.
func (r *aioRing) take(e *ioEvent) bool {
	head := r.head.Load()
	if head == r.tail.Load() {
		return false
	}
	*e = unsafe.Slice((*ioEvent)(unsafe.Add(unsafe.Pointer(r), r.headerLength)), r.events)[head]
	r.head.Store((head + 1) % r.events)
	return true
}

// iocb and ioEvent are those of linux/aio_abi.h.
type iocb struct {
	_       uint64 // what comes back with the event
	_       uint32
	how     uint32 // RWF_*
	opcode  uint16
	_       int16 // priority
	fd      uint32
	buffer  uint64
	length  uint64
	offset  int64
	_       uint64
	flags   uint32
	eventfd uint32
}

type ioEvent struct {
	_      [2]uint64
	result int64 // bytes, or -errno
	_      int64
}

const (
	opcodePwrite = 1 // IOCB_CMD_PWRITE
	flagEventfd  = 1 // IOCB_FLAG_RESFD
)

// spareWrites are those that no log has. They are kept, as it takes the kernel many
// milliseconds to end one.
var spareWrites struct {
	sync.Mutex
	all []*asyncWrites
}

func takeAsyncWrites() (*asyncWrites, error) {
	s := &spareWrites
	s.Lock()
	defer s.Unlock()
	if last := len(s.all) - 1; last >= 0 {
		w := s.all[last]
		s.all = s.all[:last]
		return w, nil
	}
	return newAsyncWrites()
}

func (w *asyncWrites) giveBack() {
	w.data = nil
	w.roused.Store(false)
	s := &spareWrites
	s.Lock()
	defer s.Unlock()
	s.all = append(s.all, w)
}

func newAsyncWrites() (*asyncWrites, error) {
	fd, err := unix.Eventfd(0, unix.EFD_NONBLOCK|unix.EFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("eventfd: %w", err)
	}
	w := &asyncWrites{eventfd: os.NewFile(uintptr(fd), "eventfd")}
	w.look = w.hasNews
	if w.news, err = w.eventfd.SyscallConn(); err != nil {
		w.eventfd.Close()
		return nil, err
	}
	if _, _, errno := unix.Syscall(unix.SYS_IO_SETUP, 1, uintptr(unsafe.Pointer(&w.context)), 0); errno != 0 {
		w.eventfd.Close()
		return nil, fmt.Errorf("io_setup: %w", errno)
	}
	if w.context.magic != aioRingMagic || w.context.unknown != 0 {
		unix.Syscall(unix.SYS_IO_DESTROY, uintptr(unsafe.Pointer(w.context)), 0, 0)
		w.eventfd.Close()
		return nil, fmt.Errorf("events of asynchronous I/O: %w", errors.ErrUnsupported)
	}
	w.request = iocb{opcode: opcodePwrite, flags: flagEventfd, eventfd: uint32(fd)}
	w.list[0] = &w.request
	return w, nil
}

// mostHidden bounds the bytes of a write that the runtime is not told of while it begins. Else
// the runtime would wake a thread each time, to look at whether that takes long.
const mostHidden = 64 << 10

func (w *asyncWrites) begin(fd uintptr, off int64, p []byte) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.prepare(fd, off, p)
	if len(p) > mostHidden {
		return w.beginPatiently()
	}
	w.request.how = unix.RWF_NOWAIT
	_, _, errno := unix.RawSyscall(unix.SYS_IO_SUBMIT, uintptr(unsafe.Pointer(w.context)), 1, uintptr(unsafe.Pointer(&w.list)))
	if errno == unix.EOPNOTSUPP { // the file system always waits
		w.leave()
		return nil
	}
	return asError(errno)
}

// prepare notes what is to be written. mu must be held.
func (w *asyncWrites) prepare(fd uintptr, off int64, p []byte) {
	w.data = p
	r := &w.request
	r.fd, r.buffer, r.length, r.offset = uint32(fd), uint64(uintptr(unsafe.Pointer(unsafe.SliceData(p)))), uint64(len(p)), off
}

// beginPatiently begins what may have to wait for the disk before it is under way. mu must be held.
func (w *asyncWrites) beginPatiently() error {
	w.request.how = 0
	_, _, errno := unix.Syscall(unix.SYS_IO_SUBMIT, uintptr(unsafe.Pointer(w.context)), 1, uintptr(unsafe.Pointer(&w.list)))
	return asError(errno)
}

// leave leaves it to await to begin the write. mu must be held.
func (w *asyncWrites) leave() {
	w.left = true
	w.rouse()
}

func (w *asyncWrites) await() (ended bool, err error) {
	for {
		if err := w.news.Read(w.look); err != nil {
			return false, err
		}
		again, err := w.outcome()
		if !again {
			return w.found, err
		}
	}
}

// outcome tells how the write has ended, if it has. It reports true if it has only now been begun.
func (w *asyncWrites) outcome() (begun bool, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	n := w.event.result
	if w.left || w.found && n == -int64(unix.EAGAIN) && w.request.how == unix.RWF_NOWAIT {
		w.left = false
		err = w.beginPatiently()
		return err == nil, err
	}
	switch {
	case !w.found:
		return false, nil
	case n < 0:
		return false, unix.Errno(-n)
	case n < int64(len(w.data)):
		return false, io.ErrShortWrite
	}
	return false, nil
}

// hasNews looks whether the write has ended, or somebody has roused the goroutine that awaits it.
func (w *asyncWrites) hasNews(uintptr) bool {
	w.found = w.context.take(&w.event)
	return w.found || w.roused.Swap(false)
}

func (w *asyncWrites) rouse() {
	w.roused.Store(true)
	one := [8]byte{1}
	_, _ = w.eventfd.Write(one[:]) // fails only if there is news for years
}

func asError(errno unix.Errno) error {
	if errno != 0 {
		return errno
	}
	return nil
}

// patientLog is a Log that writes when it is waited for, to a file that syncs
// what is written.
type patientLog struct {
	File
	begun  chan piece
	roused chan struct{}
}

type piece struct {
	off  int64
	data []byte
}

func newPatientLog(f File) *patientLog {
	return &patientLog{f, make(chan piece, 1), make(chan struct{}, 1)}
}

// Begin only notes what is to be written.
func (l *patientLog) Begin(off int64, p []byte) error {
	l.begun <- piece{off, p}
	return nil
}

// Await writes it.
func (l *patientLog) Await() (ended bool, err error) {
	select {
	case p := <-l.begun:
		return true, l.WriteAt(p.data, p.off)
	case <-l.roused:
		return false, nil
	}
}

func (l *patientLog) Rouse() {
	select {
	case l.roused <- struct{}{}:
	default:
	}
}
