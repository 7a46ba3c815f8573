package backup

import (
	"context"
	"path"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// This file finds the settings of a bucket that do harm only later, and that a successful backup does not show.

// CheckReadable returns [place.ErrArchived] if a lifecycle rule has archived pieces, so that a restore would fail.
// An incremental backup does not notice that, because it only references the pieces of its base.
func (r *Repository) CheckReadable(ctx context.Context) error {
	return place.CheckReadable(ctx, r.backend, pieces)
}

// CheckDelete returns [place.ErrDenied] if the credentials cannot delete, as Prune must. It deletes an object that does
// not exist.
func (r *Repository) CheckDelete(ctx context.Context) error {
	return r.backend.Delete(ctx, path.Join(locks, "absent"))
}

// HasDefaultRetention is [place.HasDefaultRetention] for the repository's backend. Such a retention runs from the first
// upload of a piece, so it can end while new backups still reference that piece.
func (r *Repository) HasDefaultRetention(ctx context.Context) bool {
	return place.HasDefaultRetention(ctx, r.backend)
}

// Probe is [place.Probe] for the repository's backend.
func (r *Repository) Probe(ctx context.Context) (tested []string, err error) {
	return place.Probe(ctx, r.backend)
}
