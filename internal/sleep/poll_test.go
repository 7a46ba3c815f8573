package sleep

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestUntil(t *testing.T) {
	broken := errors.New("broken")
	for _, c := range []struct {
		name    string
		timeout time.Duration
		done    bool // the results of the third call
		err     error
		want    error
		took    time.Duration
	}{
		{"done", time.Minute, true, nil, nil, 2 * time.Second},
		{"failure", time.Minute, false, broken, broken, 2 * time.Second},
		{"timeout", 1500 * time.Millisecond, true, nil, context.DeadlineExceeded, 1500 * time.Millisecond},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), c.timeout)
			defer cancel()
			began, calls := time.Now(), 0
			err := Until(ctx, time.Second, func() (bool, error) {
				calls++
				if calls < 3 {
					return false, nil
				}
				return c.done, c.err
			})
			if took := time.Since(began); !errors.Is(err, c.want) || took != c.took {
				t.Errorf("%s: got %v after %v, want %v after %v", c.name, err, took, c.want, c.took)
			}
		})
	}
}

func TestPollBacksOff(t *testing.T) {
	const period = 100 * time.Millisecond
	for _, wait := range []time.Duration{time.Microsecond, 10 * time.Millisecond, time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			began, calls := time.Now(), 0
			err := Poll(t.Context(), period, func() (bool, error) {
				calls++
				return time.Since(began) >= wait, nil
			})

			late, extraCalls := time.Since(began)-wait, calls-int(wait/period)
			if err != nil || late > min(time.Millisecond+wait/4, period) || extraCalls > 25 {
				t.Errorf("a wait of %v returned %v, %v late and after %d further calls", wait, err, late, extraCalls)
			}
		})
	}
}

func TestUntilChecksBeforeTheContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := Until(ctx, time.Hour, func() (bool, error) { return true, nil }); err != nil {
		t.Errorf("a condition that holds returned %v", err)
	}
}

func TestUntilNextJoinsWakeups(t *testing.T) {
	for _, offset := range []time.Duration{0, time.Nanosecond, 300 * time.Millisecond, time.Second - time.Nanosecond} {
		synctest.Test(t, func(t *testing.T) {
			midnight := time.Now()
			time.Sleep(offset)

			time.Sleep(UntilNext(time.Second))
			if woke := time.Since(midnight); woke != time.Second {
				t.Errorf("a wait that began after %v ended after %v", offset, woke)
			}
		})
	}
}
