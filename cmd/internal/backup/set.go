package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// A set is the backups of a group's volumes from one instant. They have the same Time, and each names all
// the volumes in its Members. A set is complete while all of them exist. It has no object of its own, so
// a backup that is killed between two volumes leaves nothing to repair.

// setKey identifies a set. It is zero for a backup that is in none.
type setKey struct {
	first string // of the Members
	time  int64
}

func (b Backup) set() setKey {
	if len(b.Members) == 0 {
		return setKey{}
	}
	return setKey{b.Members[0], b.Time.UnixMicro()}
}

// Set returns all backups of the set that includes b. It returns [ErrNoBackup] if b is in no set, or
// the set is incomplete. A set with a lost manifest is damaged instead.
func (r *Repository) Set(ctx context.Context, b Backup) ([]Backup, error) {
	if len(b.Members) == 0 {
		return nil, fmt.Errorf("%v was not made together with a group: %w", b, ErrNoBackup)
	}
	var set []Backup
	for _, id := range b.Members {
		member, err := r.At(ctx, id, b.Time)
		if errors.Is(err, ErrNoBackup) {
			err = cmp.Or(r.checkNotLost(ctx, r.object(backups, Backup{ID: id, Time: b.Time})), err)
		}
		if err != nil {
			return nil, fmt.Errorf("the set of %v needs the volume with the ID %s: %w", b, id, err)
		}
		set = append(set, member)
	}
	return set, nil
}

// LatestInSet is like [Repository.Latest], but considers only the backups of complete sets.
func (r *Repository) LatestInSet(ctx context.Context, id string) (Backup, error) {
	found, err := r.recordedEntries(ctx, id)
	if err != nil {
		return Backup{}, err
	}
	for {
		b, err := r.latestOf(ctx, found)
		if err != nil {
			return b, err
		}
		if b.IsBase() { // so all others are bases too, and no base is in a set
			return Backup{}, ErrNoBackup
		}
		if complete, err := r.inCompleteSet(ctx, b); complete || err != nil {
			return b, err
		}
		found = slices.DeleteFunc(found, func(e *entry) bool { return !e.Time.Before(b.Time.Truncate(time.Microsecond)) })
	}
}

// inCompleteSet counts a lost manifest like a corrupt one. Only its own volume then fails, and no other gets older data.
func (r *Repository) inCompleteSet(ctx context.Context, b Backup) (bool, error) {
	for _, id := range b.Members {
		manifest := r.object(backups, Backup{ID: id, Time: b.Time})
		_, err := r.backend.Stat(ctx, manifest)
		switch {
		case errors.Is(err, place.ErrNotExist):
			if err := r.checkNotLost(ctx, manifest); !errors.Is(err, ErrDamaged) {
				return false, err
			}
		case err != nil:
			return false, err
		}
	}
	return len(b.Members) > 0, nil
}

// restorable returns a test for the backups that are intact, as are all the others of their set. A member
// of a group that was backed up alone fails it.
func (p *policy) restorable(intact func(Backup) bool) func(Backup) bool {
	counts := make(map[setKey]int)
	for _, e := range slices.Concat(p.manifests.volumes...) {
		if intact(e.Backup) {
			counts[e.set()]++
		}
	}
	return func(b Backup) bool {
		alone := b.Group != "" && len(b.Members) == 0
		return intact(b) && !alone && counts[b.set()] >= len(b.Members)
	}
}

// withSets returns the backups that remain, given those that the policy has selected. A set remains or goes as a whole:
// it is covered by the options if one of its backups is, and remains if one of them is selected or foreign.
func (p *policy) withSets(selected map[*entry]bool) map[*entry]bool {
	all := slices.DeleteFunc(slices.Concat(p.manifests.volumes...), func(e *entry) bool { return p.expired[e] })
	covered, needed := make(map[setKey]bool), make(map[setKey]bool)
	for _, e := range all {
		if set := e.set(); set != (setKey{}) {
			covered[set] = covered[set] || p.covers(e)
			needed[set] = needed[set] || selected[e] || p.foreign[e]
		}
	}
	retained := make(map[*entry]bool)
	for _, e := range all {
		retained[e] = p.Keep == nil || e.misdated || p.foreign[e] || selected[e] || needed[e.set()] || !p.covers(e) && !covered[e.set()]
	}
	return retained
}
