package vfs

import (
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"
)

// queues is the memory that a Ring shares with the kernel; see io_uring(7). Heads and tails are
// free-running counters.
type queues struct {
	fd     int
	news   *os.File    // eventfd that signals completions; never read
	signal eventSignal // raises news
	mapped [][]byte

	submissions            []submission
	submitHead, submitTail *atomic.Uint32 // the kernel advances the head, only during submit
	completions            []completion
	endHead, endTail       *atomic.Uint32 // the kernel advances the tail
	endFlags               *atomic.Uint32
}

// submission, completion and ringParameters mirror linux/io_uring.h.
type submission struct {
	opcode uint8
	_      [3]uint8
	fd     int32
	offset int64
	buffer uint64
	length uint32
	_      uint32
	index  uint64 // user data, returned in the completion
	_      [3]uint64
}

type completion struct {
	index  uint64
	result int32 // bytes, or -errno
	_      uint32
}

type ringParameters struct {
	submissions, completions uint32
	_                        [3]uint32
	features                 uint32
	_                        [4]uint32
	// Offsets in the mapping.
	submit struct {
		head, tail uint32
		_          [4]uint32
		order      uint32
		_          [3]uint32
	}
	end struct {
		head, tail     uint32
		_              [3]uint32
		entries, flags uint32
		_              [3]uint32
	}
}

const (
	opcodeRead        = 22         // IORING_OP_READ
	registerEventfd   = 4          // IORING_REGISTER_EVENTFD
	offsetSubmissions = 0x10000000 // IORING_OFF_SQES
	flagNoEventfd     = 1          // IORING_CQ_EVENTFD_DISABLED
	// featureOwnWorkers is IORING_FEAT_NATIVE_WORKERS. It implies Linux 5.12, which has everything
	// that a Ring needs.
	featureOwnWorkers = 1 << 9
)

func newQueues() (_ *queues, err error) {
	var p ringParameters
	fd, _, errno := unix.Syscall(unix.SYS_IO_URING_SETUP, ringReads, uintptr(unsafe.Pointer(&p)), 0)
	if errno != 0 {
		return nil, fmt.Errorf("io_uring_setup: %w", errno)
	}
	q := &queues{fd: int(fd)}
	defer func() {
		if err != nil {
			q.close()
		}
	}()
	if p.features&featureOwnWorkers == 0 {
		return nil, errors.ErrUnsupported
	}
	if err := q.mapQueues(&p); err != nil {
		return nil, err
	}
	news, err := unix.Eventfd(0, unix.EFD_NONBLOCK|unix.EFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("eventfd: %w", err)
	}
	q.news = os.NewFile(uintptr(news), "eventfd")
	q.signal.fd = news
	descriptor := int32(news)
	if _, _, errno := unix.Syscall6(unix.SYS_IO_URING_REGISTER, fd, registerEventfd, uintptr(unsafe.Pointer(&descriptor)), 1, 0, 0); errno != 0 {
		q.news.Close()
		return nil, fmt.Errorf("io_uring_register: %w", errno)
	}
	return q, nil
}

// mapQueues maps the queues into memory.
func (q *queues) mapQueues(p *ringParameters) error {
	length := max(p.submit.order+4*p.submissions, p.end.entries+uint32(unsafe.Sizeof(completion{}))*p.completions)
	both, err := q.mmap(0, length)
	if err != nil {
		return err
	}
	submissions, err := q.mmap(offsetSubmissions, uint32(unsafe.Sizeof(submission{}))*p.submissions)
	if err != nil {
		return err
	}
	word := func(at uint32) *atomic.Uint32 { return (*atomic.Uint32)(unsafe.Pointer(&both[at])) }
	q.submitHead, q.submitTail = word(p.submit.head), word(p.submit.tail)
	q.endHead, q.endTail, q.endFlags = word(p.end.head), word(p.end.tail), word(p.end.flags)
	q.submissions = unsafe.Slice((*submission)(unsafe.Pointer(&submissions[0])), p.submissions)
	q.completions = unsafe.Slice((*completion)(unsafe.Pointer(&both[p.end.entries])), p.completions)
	for i := range p.submissions {
		word(p.submit.order + 4*i).Store(i)
	}
	return nil
}

func (q *queues) mmap(off int64, n uint32) ([]byte, error) {
	b, err := unix.Mmap(q.fd, off, int(n), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_POPULATE)
	if err != nil {
		return nil, fmt.Errorf("map io_uring queues: %w", err)
	}
	q.mapped = append(q.mapped, b)
	return b, nil
}

// put adds a submission. The queue has an entry for each of the Ring's ringReads.
func (q *queues) put(s submission) {
	tail := q.submitTail.Load()
	q.submissions[tail%uint32(len(q.submissions))] = s
	q.submitTail.Store(tail + 1)
}

// submit passes the submissions to the kernel, and returns failed completions for those that it did
// not accept. The eventfd is disabled during the call, so the caller must check for completions.
// The call never waits for data, but it may wait for room in the drive's queue.
func (q *queues) submit() (refused []completion) {
	tail := q.submitTail.Load()
	if tail == q.submitHead.Load() {
		return nil
	}
	q.endFlags.Store(flagNoEventfd)
	unix.Syscall6(unix.SYS_IO_URING_ENTER, uintptr(q.fd), uintptr(tail-q.submitHead.Load()), 0, 0, 0, 0)
	q.endFlags.Store(0)
	head := q.submitHead.Load()
	for i := head; i != tail; i++ {
		refused = append(refused, completion{index: q.submissions[i%uint32(len(q.submissions))].index, result: -int32(unix.EAGAIN)})
	}
	q.submitTail.Store(head)
	return refused
}

// completed reports whether a completion is available.
func (q *queues) completed() bool { return q.endHead.Load() != q.endTail.Load() }

// next dequeues a completion. There must be one.
func (q *queues) next() completion {
	defer q.endHead.Add(1)
	return q.completions[q.endHead.Load()%uint32(len(q.completions))]
}

// await calls look whenever there may be completions, until news is closed.
func (q *queues) await(look func()) {
	if news, err := q.news.SyscallConn(); err == nil { // otherwise it is already closed
		news.Read(func(uintptr) bool {
			look()
			return false
		})
	}
}

func (q *queues) close() {
	for _, b := range q.mapped {
		unix.Munmap(b)
	}
	unix.Close(q.fd)
}
