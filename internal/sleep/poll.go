package sleep

import (
	"context"
	"time"
)

// Until calls check until it reports done or fails, and sleeps for period between calls. It returns
// the error of check, or ctx.Err() if ctx ends first. It calls check at least once.
func Until(ctx context.Context, period time.Duration, check func() (done bool, err error)) error {
	for {
		if done, err := check(); done || err != nil {
			return err
		}
		select {
		case <-time.After(period):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
