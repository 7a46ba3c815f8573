package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/chunkserver/backup/place"
)

// Pruned is the result of [Repository.Prune]. Backups are named as VOLUME@TIME.
type Pruned struct {
	Deleted []string // backups that were deleted
	Kept    int      // number of backups that remain
	Freed   uint64   // size in bytes of the pieces that were deleted
	Touched []string // remaining backups that reference a missing or corrupt piece
	Expired []string `json:",omitempty"` // those of Deleted that expired because their volume is deleted
	Pinned  []string `json:",omitempty"` // backups that remain only because they are pinned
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
// Regardless of the policy, it retains each volume's latest backup, pinned backups, and backups dated in
// the future. If some backups are damaged, it also retains those that the policy selects from the intact
// ones, and likewise from the complete sets of a group. It deletes a set only as a whole. It deletes
// nothing if a manifest, or a block list of a retained backup, is unreadable.
func (r *Repository) PruneWith(ctx context.Context, o PruneOptions) (Pruned, error) {
	p := &pruner{r: r, PruneOptions: o}
	if o.DryRun {
		dry := *r
		dry.backend, p.r = discardWrites{r.backend}, &dry
		err := p.run(ctx, noLock{})
		return p.done, err
	}
	l, err := r.lock(ctx, pruning)
	if errors.Is(err, place.ErrFull) {
		// Deleting manifests needs no lock, and frees the space for one.
		if err = p.deleteManifests(ctx, time.Time{}); err == nil {
			l, err = r.lock(ctx, pruning)
		}
	}
	if err != nil {
		return p.done, err
	}
	defer l.release(ctx)
	err = p.run(ctx, l)
	return p.done, err
}

// discardWrites is a backend on which Put and Delete have no effect.
type discardWrites struct{ place.Backend }

func (discardWrites) Put(context.Context, string, []byte) error { return nil }

func (discardWrites) Delete(context.Context, string) error { return nil }

// pruneLock is the part of a lock that a pruner uses.
type pruneLock interface {
	now() time.Time
	during(context.Context, func(context.Context) error) error
}

// noLock is the lock of a dry run. Reading the backend's clock takes a write, so it uses the local one.
type noLock struct{}

func (noLock) now() time.Time { return time.Now() }

func (noLock) during(ctx context.Context, do func(context.Context) error) error { return do(ctx) }

// Delete deletes one backup, even a pinned one. The next Prune frees its pieces, unless a restore
// is still reading them.
func (r *Repository) Delete(ctx context.Context, b Backup) error {
	return r.backend.Delete(ctx, r.object(backups, b))
}

// pruner holds the state of one call to Prune.
type pruner struct {
	PruneOptions
	r    *Repository
	done Pruned

	// Set by deleteManifests.
	manifests *manifests
	deletions map[string]deletion // by folder; read only for ExpireDeleted
	foreign   map[*entry]bool     // not of the Job
	expired   map[*entry]bool
	records   damageRecords
	retained  *survey           // of the backups that the policy retains
	remaining map[string]Backup // retained and pinned backups, by object name
	pinned    []Backup          // backups that remain only because they are pinned
}

func (p *pruner) run(ctx context.Context, l pruneLock) error {
	// A manifest moves from unfinished/ to backups/. Reading them in that order cannot miss it.
	drafts, err := p.readDrafts(ctx, l.now())
	if err != nil {
		return err
	}
	if err := p.deleteManifests(ctx, l.now()); err != nil {
		return err
	}
	p.r.warnMisdated(p.manifests.entries())
	pinned, obsolete, err := p.recheckPins(ctx, l.now())
	if err != nil {
		return fmt.Errorf("no space was freed: %w", err)
	}
	referenced := pieceSet{slices.Clone(p.retained.referenced.keys)}
	unreadable, err := p.r.addReferences(ctx, &referenced, slices.Concat(drafts, p.pinned, pinned))
	if err != nil {
		return err
	}
	if err := firstError(unreadable); err != nil {
		return fmt.Errorf("no space was freed: cannot read a block list of a pinned or unfinished backup: %w", err)
	}
	if err := p.protectStrays(ctx, &referenced); err != nil {
		return err
	}
	if err := p.sweep(ctx, l, &referenced); err != nil {
		return err
	}
	p.r.clearDamageRecords(ctx, p.records, func(piece string) bool {
		return !referenced.has(piece) || p.retained.intact(piece)
	})
	return inParallel(ctx, append(obsolete, p.spentDeletions()...), p.r.backend.Delete)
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

// deleteManifests applies the retention policy. Now is the backend's time. Without a lock it is
// zero, and no pin counts as expired.
func (p *pruner) deleteManifests(ctx context.Context, now time.Time) (err error) {
	if p.manifests, err = p.r.readManifests(ctx, backups); err != nil {
		return err
	}
	if err := p.manifests.err(); err != nil {
		return fmt.Errorf("nothing was pruned: %w", err)
	}
	p.findForeign()
	if p.Volume != "" && len(p.done.Deleted) == 0 && !slices.ContainsFunc(p.manifests.entries(), p.covers) {
		return fmt.Errorf("nothing was pruned: %v has no backup of %s", p.r, p.Volume)
	}
	if err := p.findExpired(ctx, now); err != nil {
		return err
	}
	if err := p.applyPolicy(ctx); err != nil {
		return err
	}
	if now.IsZero() {
		p.done.Touched = p.r.recordDamage(ctx, p.retained.backups, p.retained.damageOf)
	} else {
		p.done.Touched = p.r.recordCheck(ctx, p.retained, now)
	}
	if err := firstError(p.retained.unreadable); err != nil {
		return fmt.Errorf("nothing was pruned: cannot read a block list: %w; back up the volume again to repair it, or delete the damaged backups: %v",
			err, p.done.Touched)
	}
	all, err := p.r.readPins(ctx)
	if err != nil {
		return err
	}
	p.remaining, p.pinned, p.done.Pinned = make(map[string]Backup), nil, nil
	for _, b := range p.retained.backups {
		p.remaining[p.r.object(backups, b)] = b
	}
	for _, e := range p.manifests.entries() {
		if _, retained := p.remaining[e.object.Name]; retained {
			continue
		}
		if slices.ContainsFunc(all, func(pin storedPin) bool { return pin.manifest == e.object.Name && !pin.expired(now) }) {
			p.remaining[e.object.Name] = e.Backup
			p.pinned, p.done.Pinned = append(p.pinned, e.Backup), append(p.done.Pinned, e.String())
			continue
		}
		if err := p.r.backend.Delete(ctx, e.object.Name); err != nil {
			return err
		}
		p.done.Deleted = append(p.done.Deleted, e.String())
		if p.expired[e] {
			p.done.Expired = append(p.done.Expired, e.String())
		}
	}
	p.done.Kept = len(p.remaining)
	return nil
}

// covers reports whether the options allow deleting a backup.
func (p *pruner) covers(e *entry) bool {
	return !p.foreign[e] && (p.Volume == "" || e.Volume == p.Volume)
}

// applyPolicy sets p.records and p.retained. It surveys the other backups only if a retained one is damaged.
func (p *pruner) applyPolicy(ctx context.Context) (err error) {
	if p.records, err = p.r.readDamageRecords(ctx); err != nil {
		return err
	}
	p.retained, err = p.r.survey(ctx, p.selectRetained(func(Backup) bool { return true }), p.records)
	if err != nil || len(p.retained.damaged) == 0 {
		return err
	}
	// The retained set can only grow, so the inventory's garbage includes all that will be unreferenced.
	all, err := p.r.surveyWith(ctx, p.retained.inventory, p.manifests.backups(), p.records)
	if err != nil {
		return err
	}
	p.retained, err = p.r.surveyWith(ctx, all.inventory, p.selectRetained(func(b Backup) bool { return len(all.damageOf(b)) == 0 }), p.records)
	return err
}

// selectRetained returns the misdated backups, those that the options do not cover, and those that the
// policy selects from all correctly dated backups, from the intact ones among them, or from those that
// can be restored with their group. It completes their sets, and omits expired backups.
func (p *pruner) selectRetained(intact func(Backup) bool) (retained []Backup) {
	selected := p.minimum()
	for _, eligible := range []func(Backup) bool{func(Backup) bool { return true }, intact, p.restorable(intact)} {
		for _, volume := range p.manifests.volumes {
			var candidates []*entry
			var times []time.Time
			for _, e := range slices.Backward(volume) {
				if !e.misdated && !p.foreign[e] && eligible(e.Backup) {
					candidates, times = append(candidates, e), append(times, e.Time)
				}
			}
			if len(candidates) == 0 || p.Keep == nil {
				continue
			}
			for i, keep := range p.Keep(times) {
				selected[candidates[i]] = selected[candidates[i]] || keep || i == 0
			}
		}
	}
	return p.withSets(selected)
}

// recheckPins reads the pins after the manifests have been deleted (see pin.go). It returns the backups
// that they protect, and the names of the pins that no longer protect anything. A pin of a deleted
// backup counts only while its holder runs, because a restore of that backup cannot be resumed.
func (p *pruner) recheckPins(ctx context.Context, now time.Time) (pinned []Backup, obsolete []string, err error) {
	all, err := p.r.readPins(ctx)
	if err != nil {
		return nil, nil, err
	}
	for _, pin := range all {
		_, exists := p.remaining[pin.manifest]
		switch {
		case pin.expired(now) || !exists && !pin.active(now):
			obsolete = append(obsolete, pin.object.Name)
		case pin.err == nil:
			pinned = append(pinned, pin.backup)
		case !exists:
			return nil, nil, fmt.Errorf("cannot read the pin %s of a running restore or mount: %w", pin.object.Name, pin.err)
		}
	}
	return pinned, obsolete, nil
}

// protectStrays adds the pieces of stray files that are manifests, such as one that a user or a file
// synchronization tool has renamed. Other stray files are ignored.
func (p *pruner) protectStrays(ctx context.Context, referenced *pieceSet) error {
	var found []Backup
	for _, o := range p.manifests.strays {
		if o.Size == 0 || o.Size > maxStray {
			continue
		}
		text, err := p.r.getConfirmed(ctx, o.Name)
		if isDamage(err) || errors.Is(err, place.ErrDenied) {
			continue
		}
		if err != nil {
			return err
		}
		if b, err := parseManifest(text); err == nil && len(b.lists) > 0 {
			p.r.log.Warn("keeping the data of a manifest with the wrong name; rename or remove the file", "file", o.Name, "want", p.r.object(backups, b))
			found = append(found, b)
		}
	}
	_, err := p.r.addReferences(ctx, referenced, found) // its block lists may have been pruned long ago
	return err
}

// sweep deletes the pieces that are not referenced.
func (p *pruner) sweep(ctx context.Context, l pruneLock, referenced *pieceSet) error {
	var freed atomic.Int64
	defer func() { p.done.Freed = uint64(freed.Load()) }()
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
