// Package sleep has the ways to wait that a context can cancel: for a time, between retries, and for a condition.
package sleep

import (
	"context"
	"time"
)

// For waits for d and returns nil, or returns ctx.Err() if ctx ends first. If d is not positive, it
// returns ctx.Err() immediately.
func For(ctx context.Context, d time.Duration) error {
	if d <= 0 {
		return ctx.Err()
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
