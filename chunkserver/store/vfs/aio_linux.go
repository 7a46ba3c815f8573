package vfs

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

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
	opcodePwrite  = 1 // IOCB_CMD_PWRITE
	opcodeFdsync  = 3 // IOCB_CMD_FDSYNC
	opcodePwritev = 8 // IOCB_CMD_PWRITEV
	flagEventfd   = 1 // IOCB_FLAG_RESFD
)

// An eventSignal is an eventfd, with which a goroutine waits for AIO completions in the network poller.
// Nothing reads its counter, because the poller reports each increment.
type eventSignal struct {
	fd   int
	conn syscall.RawConn // waits in the poller, and keeps fd from being closed
}

// newSignalingRing creates an AIO context for depth requests, and a signal for their completions.
func newSignalingRing(depth uintptr) (*aioRing, eventSignal, error) {
	fd, err := unix.Eventfd(0, unix.EFD_NONBLOCK|unix.EFD_CLOEXEC)
	if err != nil {
		return nil, eventSignal{}, fmt.Errorf("eventfd: %w", err)
	}
	file := os.NewFile(uintptr(fd), "eventfd")
	conn, err := file.SyscallConn()
	if err != nil {
		file.Close()
		return nil, eventSignal{}, err
	}
	ring, err := newAIORing(depth)
	if err != nil {
		file.Close()
		return nil, eventSignal{}, err
	}
	return ring, eventSignal{fd, conn}, nil
}

// attach makes the completion of a request raise the signal.
func (s eventSignal) attach(request *iocb) {
	request.flags, request.eventfd = flagEventfd, uint32(s.fd)
}

// await returns when done reports true. It calls done at once, and again whenever the signal is raised.
func (s eventSignal) await(done func(uintptr) bool) error { return s.conn.Read(done) }

func (s eventSignal) raise() {
	one := uint64(1) // the write fails only if the counter overflows, which takes years
	unix.RawSyscall(unix.SYS_WRITE, uintptr(s.fd), uintptr(unsafe.Pointer(&one)), unsafe.Sizeof(one))
}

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

func asError(errno unix.Errno) error {
	if errno != 0 {
		return errno
	}
	return nil
}
