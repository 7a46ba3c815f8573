package volume

import (
	"context"
	"sync"
	"time"

	"github.com/localsnap/localsnap/internal/sleep"
)

// flight deduplicates concurrent attempts at one task, like singleflight, and enforces a pause
// between attempts.
type flight[T any] struct {
	pause time.Duration // from the end of one attempt to the start of the next

	mu      sync.Mutex
	current *attempt[T]
	ended   time.Time // when the latest attempt ended
}

// attempt is one try. Its result may be read once done is closed.
type attempt[T any] struct {
	done  chan struct{}
	value T
	err   error
}

// begin joins the attempt in flight, or starts one with ctx in a goroutine that run tracks.
func (f *flight[T]) begin(ctx context.Context, run *sync.WaitGroup, do func(context.Context) (T, error)) *attempt[T] {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.current != nil {
		return f.current
	}
	a := &attempt[T]{done: make(chan struct{})}
	f.current = a
	due := f.ended.Add(f.pause)
	run.Go(func() {
		defer close(a.done)
		if a.err = sleep.For(ctx, time.Until(due)); a.err == nil {
			a.value, a.err = do(ctx)
		}
		f.mu.Lock()
		defer f.mu.Unlock()
		f.current, f.ended = nil, time.Now()
	})
	return a
}

// wait returns the attempt's result, or an error if ctx ends first.
func (a *attempt[T]) wait(ctx context.Context) (T, error) {
	select {
	case <-a.done:
		return a.value, a.err
	case <-ctx.Done():
		var none T
		return none, ctx.Err()
	}
}
