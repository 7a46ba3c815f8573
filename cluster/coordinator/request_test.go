package coordinator

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
)

func TestParallel(t *testing.T) {
	t.Parallel()
	var running, most, done atomic.Int32
	err := parallel(t.Context(), 100, 5, func(context.Context, int) error {
		if now := running.Add(1); now > most.Load() {
			most.Store(now)
		}
		defer running.Add(-1)
		done.Add(1)
		return nil
	})
	if err != nil || done.Load() != 100 || most.Load() > 5 {
		t.Errorf("%d of 100 done, %d at once, error %v", done.Load(), most.Load(), err)
	}
	broken := errors.New("broken")
	done.Store(0)
	err = parallel(t.Context(), 1000, 2, func(_ context.Context, i int) error {
		done.Add(1)
		if i == 3 {
			return broken
		}
		return nil
	})
	if !errors.Is(err, broken) || done.Load() == 1000 {
		t.Errorf("after a failure %d of 1000 were done, error %v", done.Load(), err)
	}
	if err := parallel(t.Context(), 0, 4, nil); err != nil {
		t.Errorf("nothing to do: %v", err)
	}
}
