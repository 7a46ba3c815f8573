package place

import (
	"context"
	"time"
)

// lockQueryTimeout bounds the request of HasDefaultRetention, whose result is only advice.
const lockQueryTimeout = 10 * time.Second

// HasDefaultRetention reports whether b is known to be a bucket whose Object Lock retains each new object for
// some time. It reports false if the server does not tell, as when the credentials may not read that setting.
func HasDefaultRetention(ctx context.Context, b Backend) bool {
	switch b := b.(type) {
	case *retrier:
		return HasDefaultRetention(ctx, b.Backend)
	case *bucket:
		ctx, cancel := context.WithTimeout(ctx, lockQueryTimeout)
		defer cancel()
		_, _, period, _, err := b.api.GetObjectLockConfig(ctx, b.name)
		return err == nil && period != nil
	}
	return false
}
