package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/internal/sleep"
)

// A full backend refuses Prune's lock. Prune then deletes what a dry run would delete, one object at a time,
// and tries the lock after each. Once it has the lock, it starts over.
//
// Deleting a manifest needs no lock. Deleting a piece does, because a backup may reuse an unreferenced one.
// Three things stand in for the lock:
//
//  1. A backup needs the space for a lock too, and the backend has just refused that.
//  2. Something else may free space at any time. So Prune deletes a piece only while no other lock is live,
//     and while the manifests and pins are those from which it has found the piece unreferenced.
//  3. A backup may start between that check and the deletion. It then has its lock, or has written its manifest,
//     when Prune checks again after the deletion. In that case Prune puts the piece back.
//
// Only if Prune dies or fails during step 3 can that backup lack a piece. The next Prune reports it as damaged,
// and the next backup repairs it.

// errDisturbed means that another process has used a full repository while Prune had no lock.
var errDisturbed = errors.New("another backup, restore or prune has begun in the full repository: try again later")

// lock acquires the lock of a prune. It renews the lock once, because that takes more space than creating it.
func (p *pruner) lock(ctx context.Context) (*lock, error) {
	l, err := p.r.lock(ctx, pruning)
	if err != nil {
		return nil, err
	}
	if !l.listed { // the listing may omit the lock of a running backup too
		l.release(ctx)
		return nil, fmt.Errorf("nothing was pruned: its own lock is not listed, so %w", errListing)
	}
	if err := l.held(ctx); err != nil {
		l.release(ctx)
		return nil, err
	}
	return l, nil
}

// makeSpaceForLock deletes objects until the backend accepts the lock, and returns that.
func (p *pruner) makeSpaceForLock(ctx context.Context) (*lock, error) {
	s, err := p.r.awaitSolitude(ctx)
	if err != nil {
		return nil, err
	}
	l, err := p.dropManifestsForLock(ctx, s)
	if errors.Is(err, place.ErrFull) {
		l, err = p.dropPiecesForLock(ctx, s)
	}
	if errors.Is(err, place.ErrFull) {
		err = fmt.Errorf("%w; the remaining backups need all of it: keep fewer, delete one with localsnap backup delete, or add space", err)
	}
	return l, err
}

// lockOrDelete tries the lock before each of some deletions, and after the last.
func lockOrDelete[Object any](ctx context.Context, p *pruner, objects []Object, remove func(Object) error) (*lock, error) {
	for _, o := range objects {
		if l, err := p.lock(ctx); !errors.Is(err, place.ErrFull) {
			return l, err
		}
		if err := remove(o); err != nil {
			return nil, err
		}
	}
	return p.lock(ctx)
}

func (p *pruner) dropManifestsForLock(ctx context.Context, s *solitude) (*lock, error) {
	plan := &pruner{r: p.r, PruneOptions: p.PruneOptions}
	doomed, err := plan.rehearse(ctx, s.now())
	if err != nil {
		return nil, err
	}
	expired := slices.DeleteFunc(plan.selection.surplus, func(b surplus) bool { return !doomed[b.object] })
	return lockOrDelete(ctx, p, expired, func(b surplus) error {
		if err := s.checkLocks(ctx); err != nil {
			return err
		}
		return p.delete(ctx, b)
	})
}

func (p *pruner) dropPiecesForLock(ctx context.Context, s *solitude) (l *lock, err error) {
	if s.references, err = p.r.listReferences(ctx); err != nil {
		return nil, err
	}
	plan := &pruner{r: p.r} // without a policy, so that it spares the pieces of every manifest that still exists
	plan.AcceptVanished = p.AcceptVanished
	doomed, err := plan.rehearse(ctx, s.now())
	if err != nil {
		return nil, err
	}
	garbage := slices.DeleteFunc(plan.retained.inventory.garbage, func(piece listed) bool { return !doomed[pieceObject(piece.name())] })
	slices.SortFunc(garbage, func(a, b listed) int { return cmp.Compare(b.size, a.size) }) // for the fewest deletions
	return lockOrDelete(ctx, p, garbage, func(piece listed) error {
		if err := s.deletePiece(ctx, pieceObject(piece.name())); err != nil {
			return err
		}
		p.done.Freed += uint64(piece.size)
		return nil
	})
}

// A solitude detects other users of a repository, for a prune that cannot write its lock.
type solitude struct {
	*lock                           // never written; it finds the other locks, and estimates the backend's time
	references map[string]time.Time // see listReferences
}

// awaitSolitude waits until no lock is live. No holder can renew a lock on a full backend, so they expire.
func (r *Repository) awaitSolitude(ctx context.Context) (*solitude, error) {
	// Reading the backend's clock takes a write. The newest object gives a lower bound, by which nothing
	// expires early. The local clock only excludes objects that are dated in the future.
	var newest time.Time
	for _, folder := range []string{locks, backups} {
		err := place.Scan(ctx, r.backend, folder, func(o place.Object) {
			if o.Time.After(newest) && time.Until(o.Time) < renewal {
				newest = o.Time
			}
		})
		if err != nil {
			return nil, err
		}
	}
	s := &solitude{lock: &lock{r: r, purpose: pruning, renewed: newest, at: time.Now()}}
	for began := time.Now(); ; {
		others, err := s.others(ctx)
		if err != nil || len(others) == 0 {
			return s, err
		}
		if time.Since(began) > r.lockTimeout {
			return nil, r.inUse(others[0])
		}
		if err := sleep.For(ctx, lockPause); err != nil {
			return nil, err
		}
	}
}

// listReferences returns the modification time of each object that can reference pieces, by name.
func (r *Repository) listReferences(ctx context.Context) (map[string]time.Time, error) {
	found := make(map[string]time.Time)
	for _, folder := range []string{unfinished, backups, pins} { // a manifest moves in this order
		if err := place.Scan(ctx, r.backend, folder, func(o place.Object) { found[o.Name] = o.Time }); err != nil {
			return nil, err
		}
	}
	return found, nil
}

func (s *solitude) checkLocks(ctx context.Context) error {
	others, err := s.others(ctx)
	if err == nil && len(others) > 0 {
		return errDisturbed
	}
	return err
}

// check fails if a backup is running, or has run since s.references was listed. It lists the locks first,
// because a backup writes its manifest before it removes its lock.
func (s *solitude) check(ctx context.Context) error {
	if err := s.checkLocks(ctx); err != nil {
		return err
	}
	references, err := s.r.listReferences(ctx)
	if err == nil && !maps.EqualFunc(references, s.references, time.Time.Equal) {
		return errDisturbed
	}
	return err
}

// deletePiece takes steps 2 and 3 for an unreferenced piece.
func (s *solitude) deletePiece(ctx context.Context, object string) error {
	content, err := s.r.backend.Get(ctx, object)
	if errors.Is(err, place.ErrNotExist) || errors.Is(err, place.ErrUnreadable) {
		return nil // it could not be put back, so it waits for the lock
	}
	if err != nil {
		return err
	}
	if err := s.check(ctx); err != nil {
		return err
	}
	err = s.r.backend.Delete(ctx, object)
	if err == nil {
		err = s.check(ctx)
	}
	if err == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), renewal)
	defer cancel()
	if failure := s.r.backend.Put(ctx, object, content); failure != nil {
		return fmt.Errorf("%w; if a backup has just begun, it may lack %s (%v): the next prune checks that", err, object, failure)
	}
	return err
}
