package sleep

import (
	"context"
	"time"
)

// Until calls check until it reports done or fails, and sleeps for period between calls. It returns
// the error of check, or ctx.Err() if ctx ends first. It calls check at least once.
func Until(ctx context.Context, period time.Duration, check func() (done bool, err error)) error {
	return poll(ctx, period, period, check)
}

// Poll is like Until, for a condition that may hold within milliseconds or take hours. It sleeps for a quarter of
// the time that it has waited, but at least a millisecond and at most period. So it ends soon after the condition
// holds, and a long wait costs only about 20 more calls than with Until.
func Poll(ctx context.Context, period time.Duration, check func() (done bool, err error)) error {
	return poll(ctx, time.Millisecond, period, check)
}

func poll(ctx context.Context, shortest, longest time.Duration, check func() (done bool, err error)) error {
	for began := time.Now(); ; {
		if done, err := check(); done || err != nil {
			return err
		}
		select {
		case <-time.After(min(max(time.Since(began)/4, shortest), longest)):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
