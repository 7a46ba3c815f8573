package vfs

import "golang.org/x/sys/unix"

// A Prefetch starts reads into the page cache, so that the drive can work on all of them at once. Its files
// must be on one drive. The zero value is ready for use.
type Prefetch struct {
	queue    *driveQueue // counts the reads until End
	requests int64
}

// Start starts to read n bytes of a file. It blocks while the drive's queue is full.
func (p *Prefetch) Start(f File, off, n int64) {
	fd, ok := f.Descriptor()
	if !ok {
		return
	}
	if p.queue == nil {
		p.queue = queueOf(f)
	}
	requests := requestsFor(int(n))
	p.queue.enter(requests)
	p.requests += requests
	_ = unix.Fadvise(int(fd), off, n, unix.FADV_WILLNEED) // only advice
}

// End must be called when the caller has read the ranges, or no longer needs them.
func (p *Prefetch) End() {
	if p.queue != nil {
		p.queue.leave(p.requests)
	}
	*p = Prefetch{}
}
