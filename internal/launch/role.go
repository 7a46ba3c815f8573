package launch

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"
)

// patience bounds the start and the stop of a role. It allows for a busy machine.
const patience = 2 * time.Minute

// A Role is a Run method that executes in a goroutine.
type Role struct {
	cancel context.CancelFunc
	done   chan struct{} // closed when run has returned
	err    error         // of run; valid after done is closed
}

// Go calls run in a goroutine. The caller must stop the role.
func Go(run func(context.Context) error) *Role {
	ctx, cancel := context.WithCancel(context.Background())
	r := &Role{cancel: cancel, done: make(chan struct{})}
	go func() {
		r.err = run(ctx)
		close(r.done)
	}()
	return r
}

// Wait waits until the role ends by itself, and returns its error.
func (r *Role) Wait() error {
	<-r.done
	return r.err
}

// Stop cancels the role's context and returns its error. It is idempotent.
func (r *Role) Stop() error {
	r.cancel()
	select {
	case <-r.done:
		return r.err
	case <-time.After(patience):
		return fmt.Errorf("still running %v after it was canceled", patience)
	}
}

// Run runs a role until the test ends or stop is called. An error of the role fails the test.
func Run(t testing.TB, run func(context.Context) error) (stop func()) {
	return Go(run).stopWith(t)
}

// Ready is like [Run], and waits until the role is ready. It sets *ready to the function by which
// the role reports that.
func Ready(t testing.TB, ready *func(), run func(context.Context) error) (stop func()) {
	t.Helper()
	reported := make(chan struct{})
	*ready = sync.OnceFunc(func() { close(reported) })
	r := Go(run)
	stop = r.stopWith(t)
	select {
	case <-reported:
	case <-r.done:
		t.Fatal("the role ended before it was ready")
	case <-time.After(patience):
		t.Fatalf("the role is not ready after %v", patience)
	}
	return stop
}

// stopWith makes the end of the test stop the role, and returns a function that does so earlier.
func (r *Role) stopWith(t testing.TB) (stop func()) {
	stop = sync.OnceFunc(func() {
		if err := r.Stop(); err != nil {
			t.Errorf("a role ended with: %v", err)
		}
	})
	t.Cleanup(stop)
	return stop
}
