package sleep

import (
	"context"
	"time"
)

// WithGracePeriod calls finish when ctx ends, and returns a context that ends the given duration after
// finish has returned.
func WithGracePeriod(ctx context.Context, finish func(), by time.Duration) (context.Context, context.CancelFunc) {
	longer, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		finish()
		time.AfterFunc(by, cancel)
	})
	return longer, func() { stop(); cancel() }
}
