package vfs

import (
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"
)

// queues is the memory that a Ring shares with the kernel: see io_uring(7). Heads and tails count on for ever.
type queues struct {
	fd     int
	news   *os.File // an eventfd that tells of completions; nobody reads it
	mapped [][]byte

	submissions            []submission
	submitHead, submitTail *atomic.Uint32 // the kernel moves the head, and only within submit
	completions            []completion
	endHead, endTail       *atomic.Uint32 // the kernel moves the tail
	endFlags               *atomic.Uint32
}

// submission, completion and ringParameters are those of linux/io_uring.h.
type submission struct {
	opcode uint8
	_      [3]uint8
	fd     int32
	offset int64
	buffer uint64
	length uint32
	_      uint32
	place  uint64 // comes back with the completion
	_      [3]uint64
}

type completion struct {
	place  uint64
	result int32 // bytes, or -errno
	_      uint32
}

type ringParameters struct {
	submissions, completions uint32
	_                        [3]uint32
	features                 uint32
	_                        [4]uint32
	// Where things lie in the mapping.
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
	// featureOwnWorkers (IORING_FEAT_NATIVE_WORKERS) came with Linux 5.12, which has all that a Ring needs.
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
	if err := q.lay(&p); err != nil {
		return nil, err
	}
	news, err := unix.Eventfd(0, unix.EFD_NONBLOCK|unix.EFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("eventfd: %w", err)
	}
	q.news = os.NewFile(uintptr(news), "eventfd")
	descriptor := int32(news)
	if _, _, errno := unix.Syscall6(unix.SYS_IO_URING_REGISTER, fd, registerEventfd, uintptr(unsafe.Pointer(&descriptor)), 1, 0, 0); errno != 0 {
		q.news.Close()
		return nil, fmt.Errorf("io_uring_register: %w", errno)
	}
	return q, nil
}

// lay maps the queues.
func (q *queues) lay(p *ringParameters) error {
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
		return nil, fmt.Errorf("map the queues of a ring: %w", err)
	}
	q.mapped = append(q.mapped, b)
	return b, nil
}

// put adds a submission. There is room for all reads that have a place.
func (q *queues) put(s submission) {
	tail := q.submitTail.Load()
	q.submissions[tail%uint32(len(q.submissions))] = s
	q.submitTail.Store(tail + 1)
}

// submit has the kernel take the submissions. It returns failures for those that the kernel has
// left, as it is short of something. Nobody is woken for what ends meanwhile: the caller has to look.
// The runtime is not told of the system call, which waits for no data.
func (q *queues) submit() (refused []completion) {
	tail := q.submitTail.Load()
	if tail == q.submitHead.Load() {
		return nil
	}
	q.endFlags.Store(flagNoEventfd)
	unix.RawSyscall6(unix.SYS_IO_URING_ENTER, uintptr(q.fd), uintptr(tail-q.submitHead.Load()), 0, 0, 0, 0)
	q.endFlags.Store(0)
	head := q.submitHead.Load()
	for i := head; i != tail; i++ {
		refused = append(refused, completion{place: q.submissions[i%uint32(len(q.submissions))].place, result: -int32(unix.EAGAIN)})
	}
	q.submitTail.Store(head)
	return refused
}

// completed reports whether there is a completion.
func (q *queues) completed() bool { return q.endHead.Load() != q.endTail.Load() }

// next takes out the next completion. There must be one.
func (q *queues) next() completion {
	defer q.endHead.Add(1)
	return q.completions[q.endHead.Load()%uint32(len(q.completions))]
}

// await calls look whenever there may be completions, until news is closed.
func (q *queues) await(look func()) {
	if news, err := q.news.SyscallConn(); err == nil { // else it is closed already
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
