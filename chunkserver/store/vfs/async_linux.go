package vfs

import (
	"io"
	"sync"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"
)

// asyncWrites is an AIO context for one write or sync at a time; see io_setup(2). One goroutine may
// begin a request while another is in await.
type asyncWrites struct {
	context *aioRing
	signal  eventSignal
	roused  atomic.Bool        // rouse was called since await last returned
	look    func(uintptr) bool // hasNews, bound once to avoid allocations

	// Only await uses these.
	found bool    // the request has completed
	event ioEvent // its result, if found

	mu      sync.Mutex // guards the fields below
	request iocb
	list    [1]*iocb // the argument of io_submit, which points to request
	data    []byte   // keeps the buffer alive during the write
}

var spareWrites contextPool[asyncWrites]

func takeAsyncWrites() (*asyncWrites, error) { return spareWrites.take(newAsyncWrites) }

func (w *asyncWrites) giveBack() {
	w.data = nil
	w.roused.Store(false)
	spareWrites.put(w)
}

func newAsyncWrites() (*asyncWrites, error) {
	context, signal, err := newSignalingRing(1)
	if err != nil {
		return nil, err
	}
	w := &asyncWrites{context: context, signal: signal}
	w.look = w.hasNews
	signal.attach(&w.request)
	w.list[0] = &w.request
	return w, nil
}

// begin starts a write with the RWF_* flags how. It may wait for the drive or its file system.
func (w *asyncWrites) begin(fd uintptr, off int64, p []byte, how uint32) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.prepare(opcodePwrite, fd, off, p, how)
	_, _, errno := unix.Syscall(unix.SYS_IO_SUBMIT, w.context.id(), 1, uintptr(unsafe.Pointer(&w.list)))
	return asError(errno)
}

// beginSync starts an fdatasync. The system call may be raw, because the kernel only passes the work to a
// thread of its own.
func (w *asyncWrites) beginSync(fd uintptr) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.prepare(opcodeFdsync, fd, 0, nil, 0)
	_, _, errno := unix.RawSyscall(unix.SYS_IO_SUBMIT, w.context.id(), 1, uintptr(unsafe.Pointer(&w.list)))
	return asError(errno)
}

// prepare fills in the request. mu must be held.
func (w *asyncWrites) prepare(opcode uint16, fd uintptr, off int64, p []byte, how uint32) {
	w.data = p
	r := &w.request
	r.opcode, r.how = opcode, how
	r.fd, r.buffer, r.length, r.offset = uint32(fd), uint64(uintptr(unsafe.Pointer(unsafe.SliceData(p)))), uint64(len(p)), off
}

// await waits until the request has ended, or until rouse is called.
func (w *asyncWrites) await() (ended bool, err error) {
	if err := w.signal.await(w.look); err != nil || !w.found {
		return false, err
	}
	return true, w.result()
}

// result returns the error of a request that has ended.
func (w *asyncWrites) result() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch n := w.event.result; {
	case n < 0:
		return unix.Errno(-n)
	case n < int64(len(w.data)):
		return io.ErrShortWrite
	}
	return nil
}

// hasNews reports whether the write has completed or rouse was called.
func (w *asyncWrites) hasNews(uintptr) bool {
	w.found = w.context.take(&w.event)
	return w.found || w.roused.Swap(false)
}

func (w *asyncWrites) rouse() {
	if pending := w.roused.Swap(true); !pending {
		w.signal.raise()
	}
}

// inPoller executes a request on a file that uses O_DIRECT, and waits for it in the network poller. A blocking system
// call would make the runtime's monitor thread poll, and hand the processor to another thread. That takes about a
// tenth of the time of a large write.
//
// If executed is false, the caller must make the blocking call instead.
func inPoller(fd uintptr, begin func(*asyncWrites) error) (executed bool, err error) {
	flags, _, errno := unix.RawSyscall(unix.SYS_FCNTL, fd, unix.F_GETFL, 0)
	if errno != 0 || flags&unix.O_DIRECT == 0 { // io_submit would block
		return false, nil
	}
	w, err := takeAsyncWrites()
	if err != nil {
		return false, nil
	}
	defer w.giveBack()
	if begin(w) != nil {
		return false, nil
	}
	for ended := false; !ended && err == nil; {
		ended, err = w.await()
	}
	if err == io.ErrShortWrite { // the blocking call reports the cause
		return false, nil
	}
	return true, err
}
