package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// Pruned is the result of [Repository.Prune]. Backups are named as VOLUME@TIME.
type Pruned struct {
	Deleted []string // backups that were deleted
	Kept    int      // number of backups that remain
	Freed   uint64   // size in bytes of the pieces that were deleted
	Touched []string // remaining backups that reference a missing or corrupt piece
	Expired []string `json:",omitempty"` // those of Deleted that expired because their volume is deleted
	Pinned  []string `json:",omitempty"` // backups that remain only because they are pinned

	Vanished []string `json:",omitempty"` // recorded files that are missing or unreadable; see ErrVanished
}

const (
	// abandoned is the age at which Prune deletes an unfinished manifest.
	abandoned = 7 * 24 * time.Hour
	// maxStray is the size of the largest stray file that Prune checks for being a renamed manifest.
	maxStray = 4 << 20
)

// PruneOptions selects the backups that [Repository.PruneWith] deletes.
type PruneOptions struct {
	// Keep is the retention policy. For each volume, it receives the times of its backups, newest
	// first, and reports which to retain. Nil retains all.
	Keep func(times []time.Time) []bool
	// Volume, if set, limits the deletions to backups with this [Backup.Volume].
	Volume string
	// ExpireDeleted, if set, deletes all backups of the volumes whose deletion was recorded at least
	// that long ago; see [Repository.RecordDeletions]. Only a pin overrides this.
	ExpireDeleted *time.Duration
	// Job, if set, limits the deletions to the backups of that job.
	Job *Job
	// AcceptVanished gives up the backups whose manifests have vanished, and frees their pieces.
	AcceptVanished bool
	// DryRun computes the result without a lock and without changing the repository.
	DryRun bool
}

// Prune calls [Repository.PruneWith] with a retention policy for all volumes.
func (r *Repository) Prune(ctx context.Context, keep func(times []time.Time) []bool) (Pruned, error) {
	return r.PruneWith(ctx, PruneOptions{Keep: keep})
}

// PruneWith applies a retention policy and deletes unreferenced pieces. It lists all pieces once, and
// records the missing ones for later backups to repair.
//
// The policy does not apply to bases (see [Backup.IsBase]). Regardless of the policy, it retains each volume's latest
// backup, pinned backups, those that a catalog names as bases, and backups dated in
// the future. If some backups are damaged, it also retains those that the policy selects from the intact
// ones, and likewise from the complete sets of a group. It deletes a set only as a whole. It deletes
// nothing if a manifest, or a block list of a retained backup, is unreadable, or if the listing omits a recorded
// manifest.
func (r *Repository) PruneWith(ctx context.Context, o PruneOptions) (Pruned, error) {
	p := &pruner{r: r, PruneOptions: o}
	if o.DryRun {
		_, err := p.rehearse(ctx, time.Now()) // reading the backend's clock takes a write
		return p.done, err
	}
	l, err := p.lock(ctx)
	if errors.Is(err, place.ErrFull) {
		l, err = p.makeSpaceForLock(ctx)
	}
	if err != nil {
		return p.done, err
	}
	defer l.release(ctx)
	err = p.run(ctx, l)
	return p.done, err
}

// rehearse runs p without a lock and without changing the repository. It returns the objects that p would delete.
func (p *pruner) rehearse(ctx context.Context, now time.Time) (deleted map[string]bool, err error) {
	backend := &discardWrites{Backend: p.r.backend, deleted: make(map[string]bool)}
	dry := *p.r
	dry.backend, p.r = backend, &dry
	err = p.run(ctx, noLock{now})
	return backend.deleted, err
}

// discardWrites is a backend on which Put has no effect, and Delete only records the name.
type discardWrites struct {
	place.Backend
	mu      sync.Mutex
	deleted map[string]bool
}

func (*discardWrites) Put(context.Context, string, []byte) error { return nil }

func (d *discardWrites) Delete(_ context.Context, name string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.deleted[name] = true
	return nil
}

// pruneLock is the part of a lock that a pruner uses.
type pruneLock interface {
	now() time.Time
	during(context.Context, func(context.Context) error) error
}

// noLock is the lock of a dry run.
type noLock struct{ time time.Time }

func (l noLock) now() time.Time { return l.time }

func (noLock) during(ctx context.Context, do func(context.Context) error) error { return do(ctx) }

// Delete deletes one backup, even a pinned one. The next Prune frees its pieces, unless a restore
// is still reading them.
func (r *Repository) Delete(ctx context.Context, b Backup) error {
	manifest := r.object(backups, b)
	if err := r.deleteManifest(ctx, manifest); err != nil {
		return err
	}
	// Delete holds no lock, so a backup or prune may have found the manifest without a receipt, and added one.
	if err := r.backend.Delete(ctx, receiptObject(manifest)); err != nil {
		return err
	}
	return r.backend.Delete(ctx, promotionObject(manifest)) // or it would apply to the next base of that snapshot
}

// pruner holds the state of one call to Prune.
type pruner struct {
	PruneOptions
	r    *Repository
	done Pruned

	// Set by applyPolicy and deleteManifests.
	audit     *audit
	vanished  []string            // manifests
	deletions map[string]deletion // by folder; read only for ExpireDeleted
	claims    *claims
	promoted  map[string]bool // manifests that have a promotion, by object name
	records   damageRecords
	selection *selection
	retained  *survey // of the backups that the policy retains
	protected listSet // of the pinned and unfinished backups
}

func (p *pruner) run(ctx context.Context, l pruneLock) error {
	// A manifest moves from unfinished/ to backups/. Reading them in that order cannot miss it.
	drafts, err := p.readDrafts(ctx, l.now())
	if err != nil {
		return err
	}
	if err := p.applyPolicy(ctx, l.now()); err != nil {
		return err
	}
	if p.blind() {
		if len(p.retained.inventory.garbage) == 0 {
			return nil
		}
		return fmt.Errorf("nothing was pruned: %w", vanishedError("the repository has data, but lists no manifest and has no record of any"))
	}
	if err := p.deleteManifests(ctx, l.now()); err != nil {
		return err
	}
	p.r.warnMisdated(p.selection.misdated)
	p.protected.add(drafts...)
	obsolete, err := p.recheckPins(ctx, l.now())
	if err != nil {
		return fmt.Errorf("no space was freed: %w", err)
	}
	referenced := pieceSet{slices.Clone(p.retained.referenced.keys)}
	unreadable, err := p.r.addReferences(ctx, &referenced, p.protected)
	if err != nil {
		return err
	}
	if err := firstError(unreadable); err != nil {
		return fmt.Errorf("no space was freed: cannot read a block list of a pinned or unfinished backup: %w", err)
	}
	// The block lists of a renamed manifest may have been pruned long ago, so an unreadable one is not an error.
	if _, err := p.r.addReferences(ctx, &referenced, listsOf(p.selection.renamed...)); err != nil {
		return err
	}
	if err := p.sweep(ctx, l, &referenced); err != nil {
		return err
	}
	p.r.clearDamageRecords(ctx, p.records, func(piece string) bool {
		return !referenced.has(piece) || p.retained.intact(piece)
	})
	if err := p.updateLedger(ctx, l); err != nil {
		return err
	}
	departed, err := p.spentDepartures(ctx)
	if err != nil {
		return err
	}
	return inParallel(ctx, slices.Concat(obsolete, departed, p.spentDeletions(), p.spentPromotions()), p.r.backend.Delete)
}

// readDrafts returns the unfinished backups, after deleting the abandoned ones.
func (p *pruner) readDrafts(ctx context.Context, now time.Time) (drafts []Backup, err error) {
	c, err := p.r.readManifests(ctx, unfinished)
	if err != nil {
		return nil, err
	}
	for _, e := range c.entries() {
		switch {
		case !e.Time.IsZero() && now.Sub(e.object.Time) > abandoned:
			if err := p.r.backend.Delete(ctx, e.object.Name); err != nil {
				return nil, err
			}
		case e.err != nil:
			return nil, fmt.Errorf("nothing was pruned: %w; remove that file if no backup is running", e.err)
		default:
			drafts = append(drafts, e.Backup)
		}
	}
	return drafts, nil
}

// deleteManifests deletes the backups that are neither retained nor pinned. Now is the backend's time.
func (p *pruner) deleteManifests(ctx context.Context, now time.Time) (err error) {
	p.done.Touched = p.r.recordCheck(ctx, p.retained, p.selection.damaged, now)
	if err := firstError(p.retained.unreadable); err != nil {
		return fmt.Errorf("nothing was pruned: cannot read a block list: %w; back up the volume again to repair it, or delete the damaged backups: %v",
			err, p.done.Touched)
	}
	pinned := make(map[string]bool) // by object name
	err = p.r.eachPin(ctx, now, func(pin storedPin) error {
		if !pin.expired(now) && !p.r.pinsImageBase(pin) {
			pinned[pin.manifest] = true
		}
		return nil
	})
	if err != nil {
		return err
	}
	p.protected, p.done.Pinned, p.done.Kept = make(listSet), nil, p.selection.retained
	for _, s := range p.selection.surplus {
		missedPromotion := p.promoted[s.object] && s.kind != ordinaryKind // the backend lists it, but did not return it
		if pinned[s.object] || missedPromotion {
			err = p.spare(ctx, s)
		} else {
			err = p.delete(ctx, s)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// spare keeps a backup that only a pin protects.
func (p *pruner) spare(ctx context.Context, s surplus) error {
	b, err := p.r.load(ctx, s.object)
	if errors.Is(err, place.ErrNotExist) { // a user has deleted it
		return nil
	}
	if err != nil {
		return err
	}
	p.protected.add(b)
	p.selection.remaining.add(s.object)
	p.done.Pinned = append(p.done.Pinned, s.name)
	p.done.Kept++
	return nil
}

func (p *pruner) delete(ctx context.Context, s surplus) error {
	if err := p.r.deleteManifest(ctx, s.object); err != nil {
		return err
	}
	p.done.Deleted = append(p.done.Deleted, s.name)
	if s.expired {
		p.done.Expired = append(p.done.Expired, s.name)
	}
	return nil
}

// applyPolicy selects and surveys the backups to retain. It surveys the other backups, and reads the
// manifests again, only if a retained one is damaged.
func (p *pruner) applyPolicy(ctx context.Context, now time.Time) (err error) {
	if p.audit, err = p.r.readLedger(ctx); err != nil {
		return err
	}
	if p.claims, err = p.r.readClaims(ctx); err != nil {
		return err
	}
	if p.promoted, err = p.r.listPromotions(ctx); err != nil {
		return err
	}
	if p.ExpireDeleted != nil {
		if p.deletions, err = p.r.readDeletions(ctx); err != nil {
			return err
		}
	}
	if p.selection, err = p.selectBackups(ctx, new(survey), now); err != nil {
		return err
	}
	if p.Volume != "" && len(p.done.Deleted) == 0 && !p.selection.covered {
		return fmt.Errorf("nothing was pruned: %v has no backup of %s", p.r, p.Volume)
	}
	if p.records, err = p.r.readDamageRecords(ctx); err != nil {
		return err
	}
	p.retained, err = p.r.survey(ctx, p.selection.lists, p.records)
	if err != nil || len(p.retained.damaged) == 0 {
		return err
	}
	// The sweep deletes only what is garbage by the inventory and also unreferenced by the final selection.
	maps.Copy(p.selection.surplusLists, p.selection.lists)
	all, err := p.r.surveyWith(ctx, p.retained.inventory, p.selection.surplusLists, p.records)
	if err != nil {
		return err
	}
	if p.selection, err = p.selectBackups(ctx, all, now); err != nil {
		return err
	}
	p.retained, err = p.r.surveyWith(ctx, all.inventory, p.selection.lists, p.records)
	return err
}

// recheckPins reads the pins after the manifests have been deleted (see pin.go). It adds the backups that
// they protect to p.protected, and returns the names of the pins that no longer protect anything. A pin of a
// deleted backup counts only while its holder runs, because a restore of that backup cannot be resumed.
func (p *pruner) recheckPins(ctx context.Context, now time.Time) (obsolete []string, err error) {
	err = p.r.eachPin(ctx, now, func(pin storedPin) error {
		if pin.expired(now) {
			obsolete = append(obsolete, pin.object.Name)
			return nil
		}
		_, err := p.r.getConfirmed(ctx, pin.manifest)
		gone := errors.Is(err, place.ErrNotExist)
		switch {
		case err != nil && !gone:
			return err
		case gone && !pin.active(now), gone && p.r.pinsImageBase(pin):
			obsolete = append(obsolete, pin.object.Name)
		case pin.err == nil:
			p.protected.add(pin.backup)
		case gone:
			return fmt.Errorf("cannot read the pin %s of a running restore or mount: %w", pin.object.Name, pin.err)
		}
		return nil
	})
	return obsolete, err
}

// readStrays returns the stray files that are manifests, such as one that a user or a file
// synchronization tool has renamed. Other stray files are ignored.
func (r *Repository) readStrays(ctx context.Context, strays []place.Object) (found []Backup, err error) {
	for _, o := range strays {
		if o.Size == 0 || o.Size > maxStray {
			continue
		}
		text, err := r.getConfirmed(ctx, o.Name)
		if isDamage(err) || errors.Is(err, place.ErrDenied) {
			continue
		}
		if err != nil {
			return nil, err
		}
		if b, err := parseManifest(text); err == nil && len(b.lists) > 0 {
			r.log.Warn("keeping the data of a manifest with the wrong name; rename or remove the file", "file", o.Name, "want", r.object(backups, b))
			found = append(found, b)
		}
	}
	return found, nil
}

// sweep deletes the pieces that are not referenced.
func (p *pruner) sweep(ctx context.Context, l pruneLock, referenced *pieceSet) error {
	var freed atomic.Int64
	defer func() { p.done.Freed += uint64(freed.Load()) }()
	return inParallel(ctx, p.retained.inventory.garbage, func(ctx context.Context, unused listed) error {
		piece := unused.name()
		if referenced.has(piece) {
			return nil
		}
		freed.Add(unused.size)
		return l.during(ctx, func(ctx context.Context) error { return p.r.backend.Delete(ctx, pieceObject(piece)) })
	})
}

// firstError returns the error with the smallest key, or nil if errs is empty.
func firstError(errs map[string]error) error {
	if len(errs) == 0 {
		return nil
	}
	return errs[slices.Min(slices.Collect(maps.Keys(errs)))]
}
