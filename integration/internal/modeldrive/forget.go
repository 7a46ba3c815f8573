package modeldrive

import (
	"math/rand/v2"
	"slices"
	"time"
	"unique"
)

// A Loss describes what a power failure costs a drive.
type Loss struct {
	At     time.Time     // of the failure; all later writes are lost
	Window time.Duration // the drive reports its flushes early, and can lose the writes of this long before At

	// Unflushed replaces Window for a drive whose flushes work. It can lose each write that no complete flush covers.
	Unflushed bool

	// Share is the probability with which each write of a page in the window is lost. With 1, the drive loses its writes in
	// order. Otherwise a Window spares the file system's journal and inodes, whose repair is not the subject of any test.
	Share float64
	Seed  uint64
}

// A pageWrite is a write that the drive can still undo.
type pageWrite struct {
	at       time.Time
	page     int64
	old, new unique.Handle[string]
}

// A pastFlush is a flush that has completed.
type pastFlush struct {
	at     time.Time
	writes int // the number of recent writes at its start
}

// beginFlush records a flush, which completes at the call of done.
func (c *content) beginFlush() (done func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	writes := len(c.recent)
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.recording {
			c.flushes = append(c.flushes, pastFlush{time.Now(), writes})
		}
	}
}

// flushedLocked returns the number of recent writes that were flushed at some time.
func (c *content) flushedLocked(at time.Time) (writes int) {
	for _, f := range c.flushes {
		if !f.at.After(at) {
			writes = max(writes, f.writes)
		}
	}
	return writes
}

// settle makes all writes so far permanent, and starts to record the later ones. The pages that were written before the
// first call are those that mkfs has initialized.
func (c *content) settle() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.recording, c.recent, c.flushes = true, nil, nil
}

// recordLocked must precede each change of a page.
func (c *content) recordLocked(page int64, to unique.Handle[string]) {
	if c.recording {
		c.recent = append(c.recent, pageWrite{time.Now(), page, c.pages[page], to})
	} else {
		c.formatted[page] = true
	}
}

// forget undoes the writes that a power failure costs, and makes the others permanent.
func (c *content) forget(l Loss) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, w := range slices.Backward(c.recent) {
		c.pages[w.page] = w.old
	}

	rng := rand.New(rand.NewPCG(l.Seed, 0))
	flushed := c.flushedLocked(l.At)
	for i, w := range c.recent {
		if w.at.After(l.At) {
			break
		}
		durable := l.At.Sub(w.at) >= l.Window
		spared := l.Share < 1 && c.formatted[w.page]
		if l.Unflushed {
			durable, spared = i < flushed, false
		}
		if durable || spared || rng.Float64() >= l.Share {
			c.pages[w.page] = w.new
		}
	}
	c.recent, c.flushes = nil, nil
}
