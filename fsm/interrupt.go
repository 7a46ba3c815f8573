package fsm

import (
	"context"
	"io"
)

// accessesPerCheck is how many records a view reads before it looks at its context. Ordinary queries read fewer, so
// only scans are interrupted.
const accessesPerCheck = 1 << 14

// ViewContext is like View, but interrupts a long scan once ctx has ended, and then returns ctx's error.
// The interruption is a panic within fn, so fn must release its locks with defer.
func (f *FSM) ViewContext(ctx context.Context, fn func(*State) error) error {
	return f.View(func(s *State) error { return s.until(ctx, fn) })
}

// until calls fn, and interrupts its reads after ctx has ended.
func (s *State) until(ctx context.Context, fn func(*State) error) (err error) {
	t := s.transaction()
	t.ctx = ctx

	defer func() {
		if t.interrupted { // any other panic must keep its origin, which shows whether the state is damaged
			_ = recover()
			err = ctx.Err()
		}
	}()
	return fn(s)
}

// interruptIfCanceled panics if the transaction's context has ended. See [State.until].
func (t *transaction) interruptIfCanceled() {
	if err := t.ctx.Err(); err != nil {
		t.interrupted = true
		panic(err)
	}
}

// An interruptible is a writer that fails once its context has ended.
type interruptible struct {
	ctx context.Context
	to  io.Writer
}

func (w interruptible) Write(p []byte) (int, error) {
	if err := w.ctx.Err(); err != nil {
		return 0, err
	}
	return w.to.Write(p)
}
