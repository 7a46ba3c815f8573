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

// asyncLog is a Log that writes with Linux AIO and waits in the network poller. A goroutine in a
// blocking write would hold its processor until the runtime notices, which takes about as long as
// the write. Several stores in one process would then write one after another.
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

// asyncWrites is an AIO context for one write at a time; see io_setup(2).
type asyncWrites struct {
	context *aioRing
	eventfd *os.File    // signals completions to the poller; never read
	roused  atomic.Bool // rouse was called since await last returned

	// Used only by the awaiting goroutine.
	news  syscall.RawConn    // the eventfd
	look  func(uintptr) bool // hasNews, bound once to avoid allocations
	found bool               // event is valid
	event ioEvent

	mu      sync.Mutex // guards the fields below
	request iocb
	list    [1]*iocb
	data    []byte // keeps the buffer alive during the write
	left    bool   // await must submit the write
}

// aioRing is the header of the completion ring that an AIO context points to. The kernel keeps its
// layout stable because libaio reads it.
type aioRing struct {
	_, events    uint32
	head, tail   atomic.Uint32
	magic        uint32
	_, unknown   uint32 // incompatible features
	headerLength uint32
}

const aioRingMagic = 0xa10a10a1

// newAIORing creates an AIO context for depth requests.
func newAIORing(depth uintptr) (r *aioRing, err error) {
	if _, _, errno := unix.Syscall(unix.SYS_IO_SETUP, depth, uintptr(unsafe.Pointer(&r)), 0); errno != 0 {
		return nil, fmt.Errorf("io_setup: %w", errno)
	}
	if r.magic != aioRingMagic || r.unknown != 0 {
		unix.Syscall(unix.SYS_IO_DESTROY, r.id(), 0, 0)
		return nil, fmt.Errorf("AIO ring layout: %w", errors.ErrUnsupported)
	}
	return r, nil
}

// id returns the context's handle for system calls.
func (r *aioRing) id() uintptr { return uintptr(unsafe.Pointer(r)) }

// take dequeues the next event, if any, without a system call.
func (r *aioRing) take(e *ioEvent) bool {
	head := r.head.Load()
	if head == r.tail.Load() {
		return false
	}
	*e = unsafe.Slice((*ioEvent)(unsafe.Add(unsafe.Pointer(r), r.headerLength)), r.events)[head]
	r.head.Store((head + 1) % r.events)
	return true
}

// iocb and ioEvent mirror linux/aio_abi.h.
type iocb struct {
	index   uint64 // user data, returned in the event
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
	index  uint64
	_      uint64
	result int64 // bytes, or -errno
	_      int64
}

const (
	opcodePwrite = 1 // IOCB_CMD_PWRITE
	flagEventfd  = 1 // IOCB_FLAG_RESFD
)

// A contextPool holds idle AIO contexts, because io_destroy takes many milliseconds.
type contextPool[T any] struct {
	mu   sync.Mutex
	idle []*T
}

// take returns an idle context, or else a new one from create.
func (p *contextPool[T]) take(create func() (*T, error)) (*T, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if last := len(p.idle) - 1; last >= 0 {
		c := p.idle[last]
		p.idle = p.idle[:last]
		return c, nil
	}
	return create()
}

func (p *contextPool[T]) put(c *T) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.idle = append(p.idle, c)
}

var spareWrites contextPool[asyncWrites]

func takeAsyncWrites() (*asyncWrites, error) { return spareWrites.take(newAsyncWrites) }

func (w *asyncWrites) giveBack() {
	w.data = nil
	w.roused.Store(false)
	spareWrites.put(w)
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
	if w.context, err = newAIORing(1); err != nil {
		w.eventfd.Close()
		return nil, err
	}
	w.request = iocb{opcode: opcodePwrite, flags: flagEventfd, eventfd: uint32(fd)}
	w.list[0] = &w.request
	return w, nil
}

// maxRawBytes is the largest write submitted with RawSyscall. An ordinary system call would wake
// the runtime's monitor thread each time.
const maxRawBytes = 256 << 10

func (w *asyncWrites) begin(fd uintptr, off int64, p []byte) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.prepare(fd, off, p)
	if len(p) > maxRawBytes {
		return w.submitBlocking()
	}
	w.request.how = unix.RWF_NOWAIT
	_, _, errno := unix.RawSyscall(unix.SYS_IO_SUBMIT, w.context.id(), 1, uintptr(unsafe.Pointer(&w.list)))
	if errno == unix.EOPNOTSUPP { // the file system does not support RWF_NOWAIT
		w.deferSubmit()
		return nil
	}
	return asError(errno)
}

// prepare fills in the request. mu must be held.
func (w *asyncWrites) prepare(fd uintptr, off int64, p []byte) {
	w.data = p
	r := &w.request
	r.fd, r.buffer, r.length, r.offset = uint32(fd), uint64(uintptr(unsafe.Pointer(unsafe.SliceData(p)))), uint64(len(p)), off
}

// submitBlocking submits the request without RWF_NOWAIT. mu must be held.
func (w *asyncWrites) submitBlocking() error {
	w.request.how = 0
	_, _, errno := unix.Syscall(unix.SYS_IO_SUBMIT, w.context.id(), 1, uintptr(unsafe.Pointer(&w.list)))
	return asError(errno)
}

// deferSubmit makes await submit the request. mu must be held.
func (w *asyncWrites) deferSubmit() {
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

// outcome returns the result of a completed write. If the write has yet to be submitted, outcome
// submits it and reports true.
func (w *asyncWrites) outcome() (begun bool, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	n := w.event.result
	if w.left || w.found && n == -int64(unix.EAGAIN) && w.request.how == unix.RWF_NOWAIT {
		w.left = false
		err = w.submitBlocking()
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

// hasNews reports whether the write has completed or rouse was called.
func (w *asyncWrites) hasNews(uintptr) bool {
	w.found = w.context.take(&w.event)
	return w.found || w.roused.Swap(false)
}

func (w *asyncWrites) rouse() {
	w.roused.Store(true)
	one := [8]byte{1}
	_, _ = w.eventfd.Write(one[:]) // fails only if the counter overflows, which takes years
}

func asError(errno unix.Errno) error {
	if errno != 0 {
		return errno
	}
	return nil
}

// blockingLog is the fallback Log. It writes to an O_DSYNC file in Await.
type blockingLog struct {
	File
	begun  chan queuedWrite
	roused chan struct{}
}

type queuedWrite struct {
	off  int64
	data []byte
}

func newBlockingLog(f File) *blockingLog {
	return &blockingLog{f, make(chan queuedWrite, 1), make(chan struct{}, 1)}
}

// Begin only queues the write.
func (l *blockingLog) Begin(off int64, p []byte) error {
	l.begun <- queuedWrite{off, p}
	return nil
}

// Await performs the queued write.
func (l *blockingLog) Await() (ended bool, err error) {
	select {
	case p := <-l.begun:
		return true, l.WriteAt(p.data, p.off)
	case <-l.roused:
		return false, nil
	}
}

func (l *blockingLog) Rouse() {
	select {
	case l.roused <- struct{}{}:
	default:
	}
}
