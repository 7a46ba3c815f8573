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

// begin starts a write with the RWF_* flags how.
func (w *asyncWrites) begin(fd uintptr, off int64, p []byte, how uint32) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.prepare(opcodePwrite, fd, off, p, how)
	return w.submitBlocking()
}

// beginRaw is begin with a raw system call, which the caller's driveQueue must allow.
func (w *asyncWrites) beginRaw(fd uintptr, off int64, p []byte) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.prepare(opcodePwrite, fd, off, p, unix.RWF_NOWAIT)
	return w.submitRaw()
}

// beginSync starts an fdatasync. The call never waits for the drive, because the kernel passes the work to a
// thread of its own.
func (w *asyncWrites) beginSync(fd uintptr) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.prepare(opcodeFdsync, fd, 0, nil, 0)
	return w.submitRaw()
}

// submitRaw submits the request with a raw system call. mu must be held.
func (w *asyncWrites) submitRaw() error {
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

// submitBlocking submits the request without RWF_NOWAIT. mu must be held.
func (w *asyncWrites) submitBlocking() error {
	w.request.how &^= unix.RWF_NOWAIT
	_, _, errno := unix.Syscall(unix.SYS_IO_SUBMIT, w.context.id(), 1, uintptr(unsafe.Pointer(&w.list)))
	return asError(errno)
}

// await waits until the request has ended, or until rouse is called.
func (w *asyncWrites) await() (ended bool, err error) {
	for {
		if err := w.signal.await(w.look); err != nil {
			return false, err
		}
		if !w.found {
			return false, nil
		}
		again, err := w.outcome()
		if !again {
			return true, err
		}
	}
}

// outcome returns the error of a request that has completed. If the kernel has refused it, outcome submits it
// again and reports true.
func (w *asyncWrites) outcome() (again bool, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.refused() {
		return false, w.result()
	}
	err = w.submitBlocking()
	return err == nil, err
}

// refused reports whether the kernel has ended the write because it would have had to wait. mu must be held.
func (w *asyncWrites) refused() bool {
	n := w.event.result
	// ext4 reports EOPNOTSUPP if it uses the page cache in spite of O_DIRECT, as with data=journal.
	wouldBlock := n == -int64(unix.EAGAIN) || n == -int64(unix.EOPNOTSUPP)
	return wouldBlock && w.request.how&unix.RWF_NOWAIT != 0
}

// result returns the error of a request that has ended. mu must be held.
func (w *asyncWrites) result() error {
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
