package latency

import (
	"context"
	"time"
)

type delayKey struct{}

// WithDelay returns the context for a request that a rate limit has delayed before it reached its volume.
func WithDelay(ctx context.Context, delay time.Duration) context.Context {
	return context.WithValue(ctx, delayKey{}, delay)
}

// DelayOf returns the delay that WithDelay has recorded, or 0.
func DelayOf(ctx context.Context) time.Duration {
	delay, _ := ctx.Value(delayKey{}).(time.Duration)
	return delay
}
