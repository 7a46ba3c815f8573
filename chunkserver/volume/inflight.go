package volume

import (
	"context"
	"sync"
)

// tally counts in-flight operations, so that a shutdown can wait for them.
type tally struct {
	mu     sync.Mutex
	n      int
	closed bool
	empty  chan struct{} // created by close; closed when n reaches zero
}

// begin registers an operation, which must call end. It returns false after close.
func (t *tally) begin() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return false
	}
	t.n++
	return true
}

// extend registers an operation that continues one in flight, even after close.
func (t *tally) extend() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.n++
}

func (t *tally) end() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.n--
	if t.n == 0 && t.closed {
		close(t.empty)
	}
}

// count returns the number of in-flight operations.
func (t *tally) count() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.n
}

// close rejects further operations, and reports whether this was the first call.
func (t *tally) close() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return false
	}
	t.closed = true
	t.empty = make(chan struct{})
	if t.n == 0 {
		close(t.empty)
	}
	return true
}

// wait blocks until no operation is in flight. It must be called after close.
func (t *tally) wait(ctx context.Context) error {
	select {
	case <-t.empty:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
