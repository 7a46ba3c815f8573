package backup

import (
	"context"
	"time"
)

// standingLifetime is how long a standing pin protects its backup. It outlasts a long outage of the
// holder, yet a holder that is gone does not retain data permanently.
const standingLifetime = 30 * 24 * time.Hour

// Retain places or renews a standing pin, which protects b from [Repository.Prune] for 30 days. It is
// for a holder that runs periodically. Its errors are those of [Repository.Pin].
func (r *Repository) Retain(ctx context.Context, b Backup, holder string) error {
	p, err := r.pin(ctx, b, holder, standingLifetime)
	if err == nil {
		p.Suspend()
	}
	return err
}

// Unretain removes a standing pin, if there is one. Only the ID and Time of b matter.
func (r *Repository) Unretain(ctx context.Context, b Backup, holder string) {
	if err := r.cleanUp(ctx, r.pinObject(b, holder)); err != nil && !isReadOnly(err) {
		r.log.Warn("cannot remove a pin; it expires within 30 days", "pin", r.pinObject(b, holder), "err", err)
	}
}
