package backup

import (
	"context"
	"maps"
	"slices"
	"sync"
)

// Verified is the result of [Repository.Verify].
type Verified struct {
	Backups int      // number of readable backups
	Pieces  int      // number of pieces that they reference
	Damaged int      // number of those that are corrupt or missing
	Touched []string // backups that reference a damaged piece, as VOLUME@TIME
}

// Verify reads every referenced piece and checks its hash. If some manifests are unreadable, it
// verifies the other backups and returns the result together with a [ManifestError] for each.
//
// Verify takes no lock and works without write access. With write access, it records the damage, so
// that the next backup repairs the pieces whose data the volume still has.
func (r *Repository) Verify(ctx context.Context, w *Work) (Verified, error) {
	c, err := r.readManifests(ctx, backups)
	if err != nil {
		return Verified{}, err
	}
	r.warnMisdated(c.entries())
	all := c.backups()
	s, err := r.survey(ctx, listsOf(all...), nil)
	if err != nil {
		return Verified{}, err
	}
	w.plan(int(s.inventory.size))
	var mu sync.Mutex
	causes := maps.Clone(s.unreadable)
	err = r.eachPiece(ctx, shards, func(ctx context.Context, piece string, size int64) error {
		if !s.referenced.has(piece) {
			return nil
		}
		if err := w.wait(ctx, int(size)); err != nil {
			return err
		}
		_, err := r.piece(ctx, piece)
		w.did(int(size), 0)
		if !isDamage(err) {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		s.damaged[piece], causes[piece] = true, err
		return nil
	})
	if err != nil {
		return Verified{}, err
	}
	found := Verified{Backups: len(all), Pieces: len(s.referenced.keys)}
	if len(s.damaged) == 0 {
		return found, c.err()
	}
	if err := r.locateDamage(ctx, s); err != nil {
		return Verified{}, err
	}
	// A concurrent Prune makes pieces disappear, but only those of backups that it has deleted.
	if all, err = r.unchanged(ctx, all); err != nil {
		return Verified{}, err
	}
	damaged := make(map[string]bool)
	for _, b := range all {
		for _, piece := range s.damageOf(b) {
			if !damaged[piece] && causes[piece] != nil {
				r.log.Warn("damaged piece", "err", causes[piece])
			}
			damaged[piece] = true
		}
	}
	found.Damaged, found.Touched = len(damaged), r.recordDamage(ctx, all, s.damageOf)
	return found, c.err()
}

// unchanged removes the backups from all that have been deleted or rewritten since they were read.
func (r *Repository) unchanged(ctx context.Context, all []Backup) ([]Backup, error) {
	c, err := r.readManifests(ctx, backups)
	if err != nil {
		return nil, err
	}
	current := make(map[string]*entry)
	for _, e := range c.entries() {
		current[e.object.Name] = e
	}
	return slices.DeleteFunc(slices.Clone(all), func(b Backup) bool {
		e := current[r.object(backups, b)]
		return e == nil || e.err == nil && !maps.Equal(e.lists, b.lists)
	}), nil
}
