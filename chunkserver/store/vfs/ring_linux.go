package vfs

import (
	"sync"
	"unsafe"

	"github.com/localsnap/localsnap/chunkserver/turn"
)

// A Ring reads files through the page cache with io_uring, without blocking the caller. One system
// call submits all reads of a turn (see package turn). Cached reads complete within that call; the
// others complete later, and occupy no thread meanwhile.
//
// That call blocks while the drive's queue is full. So if the queue may lack room, the Ring's own goroutine makes
// the call, and a drive that hangs stops no other goroutine.
//
// If io_uring is unavailable or forbidden, only cached reads succeed.
//
// The kernel completes a read on the thread that submitted it. If that thread is in an fsync by
// then, the read waits for it. If that thread waits for another drive that hangs, the read does not end
// until that drive does. The gateway then repeats the read, so nothing may make later reads wait for it.
type Ring struct {
	opening  sync.Once
	later    turn.Task      // submitInTurn
	ending   sync.WaitGroup // the goroutine that awaits completions
	inFlight sync.WaitGroup // reads whose callback has not run

	submitting sync.Mutex // guards the submission queue; acquired before mu
	mu         sync.Mutex // guards the completion queue and the fields below
	queues     *queues    // nil without io_uring and after Close; written under both locks
	reads      [ringReads]ringRead
	free       []int        // unused indices of reads
	pending    []submission // reads that are not yet in the submission queue
	deferred   bool         // the Ring's goroutine must submit pending, which is then not empty
}

// ringReads is the maximum number of reads in flight per Ring.
const ringReads = 128

// A ringRead is a read in flight. It keeps the buffer alive while the kernel writes to it.
type ringRead struct {
	p     []byte
	queue *driveQueue // counts this read as in flight until it ends
	done  func(filled bool)
}

// NewRing returns a Ring. It allocates no kernel resources before its first read.
func NewRing() *Ring {
	r := new(Ring)
	r.later.Do = r.submitInTurn
	return r
}

// Start schedules a read for the end of the caller's turn. It calls done once, possibly before
// returning, and done must not block. The file must stay open until then. If filled is false, p is
// undefined and the caller should fall back to ReadAt.
func (r *Ring) Start(f File, p []byte, off int64, done func(filled bool)) {
	if fd, ok := f.Descriptor(); ok && r.put(fd, off, ringRead{p, queueOf(f), done}) {
		turn.Later(&r.later)
		return
	}
	done(f.ReadCached(p, off))
}

// open sets up io_uring, if it is available.
func (r *Ring) open() {
	q, err := newQueues()
	if err != nil {
		return
	}
	r.queues = q
	for index := range ringReads {
		r.free = append(r.free, index)
	}
	r.ending.Go(func() {
		q.await(func() {
			r.reap()
			turn.End() // send the replies first, because submitDeferred may block
			r.submitDeferred()
			turn.End()
		})
	})
}

// put queues a read. It reports false if the ring is full or unavailable.
func (r *Ring) put(fd uintptr, off int64, read ringRead) bool {
	r.opening.Do(r.open)
	r.mu.Lock()
	defer r.mu.Unlock()
	last := len(r.free) - 1
	if last < 0 {
		return false
	}
	index := r.free[last]
	r.reads[index], r.free = read, r.free[:last]
	r.inFlight.Add(1)
	hasRoom := read.queue.enter(1)
	r.deferred = r.deferred || !hasRoom
	r.pending = append(r.pending, submission{
		opcode: opcodeRead, fd: int32(fd), offset: off, index: uint64(index),
		buffer: uint64(uintptr(unsafe.Pointer(unsafe.SliceData(read.p)))), length: uint32(len(read.p)),
	})
	return true
}

// submitInTurn submits the pending reads if that cannot block. Otherwise it wakes the Ring's goroutine.
func (r *Ring) submitInTurn() {
	r.mu.Lock()
	if len(r.pending) == 0 {
		r.mu.Unlock()
		return
	}
	if !r.deferred {
		r.deferred = !r.submitting.TryLock()
	}
	if r.deferred {
		r.queues.signal.raise()
		r.mu.Unlock()
		return
	}
	r.submit()
}

// submitDeferred submits the pending reads that submitInTurn has left.
func (r *Ring) submitDeferred() {
	r.mu.Lock()
	deferred := r.deferred
	r.mu.Unlock()
	if !deferred {
		return
	}
	r.submitting.Lock()
	r.mu.Lock()
	r.deferred = false
	r.submit()
}

// submit submits the pending reads, and handles those that complete immediately. submitting and mu must
// be held, and submit unlocks both.
func (r *Ring) submit() {
	for _, read := range r.pending {
		r.queues.put(read)
	}
	r.pending = r.pending[:0]
	r.mu.Unlock()
	refused := r.queues.submit()
	r.submitting.Unlock()
	for _, c := range refused {
		r.mu.Lock()
		r.end(c)
	}
	r.reap()
}

// reap handles all available completions.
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

// end calls a read's callback. mu must be held, and end unlocks it.
func (r *Ring) end(c completion) {
	read := r.reads[c.index]
	r.reads[c.index], r.free = ringRead{}, append(r.free, int(c.index))
	r.mu.Unlock()
	read.queue.leave(1)
	read.done(int(c.result) == len(read.p))
	r.inFlight.Done()
}

// Close waits for the callbacks of all reads. No read may start after it is called.
func (r *Ring) Close() {
	turn.End()
	r.inFlight.Wait()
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
