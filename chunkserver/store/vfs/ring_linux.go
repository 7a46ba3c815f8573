package vfs

import (
	"sync"
	"unsafe"

	"github.com/localsnap/localsnap/chunkserver/turn"
)

// A Ring reads files for goroutines that must not wait. One system call begins all reads of a turn
// (see package turn), through the cache. Those that the cache has end within that call. The others
// end when the disk has answered, and no thread waits for them meanwhile.
//
// Where the kernel has no io_uring, or a container forbids it, only what the cache has is read.
//
// The kernel ends a read on the thread that has begun it. If that thread has gone on to a sync by then,
// the read waits for the sync, too.
type Ring struct {
	opening sync.Once
	later   turn.Task      // submit
	ending  sync.WaitGroup // the goroutine that awaits completions
	under   sync.WaitGroup // reads that were not told their end

	submitting sync.Mutex // guards the queue of submissions. Before mu.
	mu         sync.Mutex // guards the queue of completions, and what follows
	queues     *queues    // nil if the kernel has refused, and when closed; changes under both locks
	reads      [ringReads]ringRead
	free       []int // places in reads
}

// ringReads bounds the reads that a Ring has under way.
const ringReads = 128

// A ringRead is under way. It refers to its memory, which the kernel writes to.
type ringRead struct {
	p    []byte
	done func(filled bool)
}

// NewRing returns a Ring, which takes nothing of the kernel before its first read.
func NewRing() *Ring {
	r := new(Ring)
	r.later.Do = r.submit
	return r
}

// Start reads at the end of the caller's turn. done is told once whether p is filled, maybe before
// Start returns, and must not wait. If p is not filled it is undefined, and ReadAt has to find out
// why. The file must stay open until then.
func (r *Ring) Start(f File, p []byte, off int64, done func(filled bool)) {
	if fd, ok := f.Descriptor(); ok && r.put(fd, off, ringRead{p, done}) {
		turn.Later(&r.later)
		return
	}
	done(f.ReadCached(p, off))
}

// open makes the queues, if the kernel has any.
func (r *Ring) open() {
	q, err := newQueues()
	if err != nil {
		return
	}
	r.queues = q
	for place := range ringReads {
		r.free = append(r.free, place)
	}
	r.ending.Go(func() {
		q.await(func() {
			r.reap()
			turn.End()
		})
	})
}

// put puts a read into the queue, unless there is no place for it.
func (r *Ring) put(fd uintptr, off int64, read ringRead) bool {
	r.opening.Do(r.open)
	r.submitting.Lock()
	defer r.submitting.Unlock()
	r.mu.Lock()
	defer r.mu.Unlock()
	last := len(r.free) - 1
	if last < 0 {
		return false
	}
	place := r.free[last]
	r.reads[place], r.free = read, r.free[:last]
	r.under.Add(1)
	r.queues.put(submission{
		opcode: opcodeRead, fd: int32(fd), offset: off, place: uint64(place),
		buffer: uint64(uintptr(unsafe.Pointer(unsafe.SliceData(read.p)))), length: uint32(len(read.p)),
	})
	return true
}

// submit begins the reads that are in the queue, and tells of those that end at once.
func (r *Ring) submit() {
	var refused []completion
	r.submitting.Lock()
	if r.queues != nil {
		refused = r.queues.submit()
	}
	r.submitting.Unlock()
	for _, c := range refused {
		r.mu.Lock()
		r.end(c)
	}
	r.reap()
}

// reap tells of the reads that have ended.
func (r *Ring) reap() {
	for {
		r.mu.Lock()
		if r.queues == nil || !r.queues.completed() {
			r.mu.Unlock()
			return
		}
		r.end(r.queues.next())
	}
}

// end tells a read its end. It unlocks mu, which must be held.
func (r *Ring) end(c completion) {
	read := r.reads[c.place]
	r.reads[c.place], r.free = ringRead{}, append(r.free, int(c.place))
	r.mu.Unlock()
	read.done(int(c.result) == len(read.p))
	r.under.Done()
}

// Close returns when all reads have been told their end. Nobody may start one any more.
func (r *Ring) Close() {
	turn.End()
	r.under.Wait()
	r.submitting.Lock()
	r.mu.Lock()
	q := r.queues
	r.queues = nil
	r.mu.Unlock()
	r.submitting.Unlock()
	if q != nil {
		q.news.Close()
		r.ending.Wait()
		q.close()
	}
}
