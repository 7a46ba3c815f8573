package transfer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
)

// Hidden snapshots, and volumes whose deletion is deferred, last only while they have clones. But a restore creates
// the clones last. So it restores a hidden base as a system snapshot, and leaves such a volume on standby. Once
// the clones exist, settleParents hides the snapshot and activates the volume, which defers its deletion.

// missingBases returns the steps for the bases that the volume lacks.
func (r *volumeRestore) missingBases(ctx context.Context) (steps []step, err error) {
	if len(r.entry.Bases) == 0 {
		return nil, nil
	}
	have, err := r.snapshots(ctx, r.file.File)
	if err != nil {
		return nil, err
	}

	for _, base := range r.entry.Bases {
		unneeded := base.hidden() && !r.awaitsClone(base) // an earlier run may have hidden it
		candidates := have
		if r.entry.shareAt(base.Time).exists() || r.entry.isImage(base.Time) { // the snapshot of an update can have the same time
			candidates = shareable(have)
		}
		present := takenAt(candidates, base.Time) != "" && !r.isFaultyImage(base.Time)
		if unneeded || present {
			continue
		}
		b, err := r.baseBackup(ctx, base.Time)
		switch {
		case errors.Is(err, backup.ErrNoBackup):
			r.notes = append(r.notes, "snapshot "+base.String()+" has no backup, so its clones may use more space")
		case errors.Is(err, backup.ErrDamaged):
			r.lose(base, err)
		case err != nil:
			return nil, err
		default:
			steps = append(steps, step{b, &base})
		}
	}
	return steps, nil
}

// passesOver reports whether the restore continues after a step has failed with err, and records the loss of a base.
// The next step overwrites whatever this one has written, and each clone has a complete backup of its own. But without
// its image, an image volume would give jobs an older one.
func (r *volumeRestore) passesOver(s step, err error) bool {
	if _, damaged := errors.AsType[*backup.DamageError](err); !damaged {
		return false
	}
	if s.base == nil { // see resumeFill
		return true
	}
	if r.entry.isImage(s.base.Time) {
		return false
	}

	r.lose(*s.base, err)
	return true
}

// lose records that a base cannot be restored.
func (r *volumeRestore) lose(base baseEntry, damage error) {
	r.lost = append(r.lost, r.entry.Path+"@"+base.String())
	r.notes = append(r.notes, fmt.Sprintf("its snapshot %v is not restored: %v", base, damage))
}

// lostBases returns an error that names the damaged bases, or nil if there are none.
func (job *clusterRestore) lostBases() error {
	var lost []string
	for _, r := range job.attempted {
		lost = append(lost, r.lost...)
	}
	if len(lost) == 0 {
		return nil
	}

	slices.Sort(lost)
	return fmt.Errorf("these snapshots are not restored, because their backups are damaged: %s. Their clones do not need them, but may use more space",
		strings.Join(lost, ", "))
}

// awaitsClone reports whether the restore has yet to create a clone of a base.
func (r *volumeRestore) awaitsClone(base baseEntry) bool {
	return slices.ContainsFunc(r.clones[r.entry.ID], func(clone volumeEntry) bool {
		return clone.ParentTime.Equal(base.Time) && r.localPath(clone.ID) == ""
	})
}

// noteConflicts reports the names that stand for another snapshot here than at the source. A cluster before
// metadata format 12 leaves a name with its first snapshot. It also reports a snapshot that would displace the image.
func (r *volumeRestore) noteConflicts(ctx context.Context) error {
	if len(r.entry.Bases) == 0 {
		return nil
	}

	have, err := r.snapshots(ctx, r.file.File)
	for _, base := range r.entry.Bases {
		if slices.ContainsFunc(have, base.conflicts) {
			r.notes = append(r.notes, fmt.Sprintf("its snapshot %s is not the source's: use the snapshot of %s instead", base.Name, timeText(base.Time)))
		}
	}
	return err
}

// clonesByParent returns the catalog's clones by the ID of their parent.
func (c *catalog) clonesByParent() map[string][]volumeEntry {
	clones := make(map[string][]volumeEntry)
	for _, v := range c.Volumes {
		if v.Parent != "" {
			clones[v.Parent] = append(clones[v.Parent], v)
		}
	}
	return clones
}

// settleParents repeats the source's deferred deletions. It leaves a volume to the next run if one of its
// clones is missing or unfinished, because that run needs the volume's snapshots.
func (job *clusterRestore) settleParents(ctx context.Context) (errs error) {
	waiting := make(map[string]bool) // IDs of parents
	for _, r := range job.attempted {
		if r.file.ID == "" || r.unfinished() {
			waiting[r.entry.Parent] = true
		}
	}

	for _, r := range job.attempted {
		restored := r.err == nil && r.outcome != Skipped
		if !restored || waiting[r.entry.ID] {
			continue
		}
		err := r.deleteObsolete(ctx)
		if err == nil && r.activatesLast {
			err = r.activate(ctx)
		}
		if err != nil {
			errs = errors.Join(errs, fmt.Errorf("%s has its data, but its restore is incomplete: %w; repeat the command", r.file.File, err))
		}
	}
	return errs
}

// obsolete reports whether the source has hidden or retired a snapshot.
func (r *volumeRestore) obsolete(s client.Snapshot) bool {
	hidden := slices.ContainsFunc(r.entry.Hidden, micros(s.Time).Equal)
	return hidden || r.entry.retired(micros(s.Time)) && !r.isOriginalImage(s)
}

// deleteObsolete deletes the obsolete snapshots. Their clones keep the data. In a volume that is in service,
// it leaves the users' snapshots alone.
func (r *volumeRestore) deleteObsolete(ctx context.Context) error {
	if len(r.entry.Hidden)+len(r.entry.Unshared) == 0 || r.file.Restored == nil {
		return nil
	}
	have, err := r.snapshots(ctx, r.file.File)
	if err != nil {
		return err
	}

	follows := r.Follow && stateOf(r.file) == client.Standby
	for _, s := range have {
		mayDelete := s.UUID != r.file.Restored.Snapshot && (follows || s.MadeBy == client.ByBackup)
		if !mayDelete || !r.obsolete(s) {
			continue
		}
		err := send(ctx, r.Cluster, r.API.DeleteSnapshot, client.DeleteSnapshotRequest{User: r.User, UUID: s.UUID, Deferred: true})
		if _, rejected := errors.AsType[*client.Error](err); rejected { // it is held or attached
			r.Log.Warn("cannot delete a snapshot that the source has deleted or no longer shares", "snapshot", s.File+"@"+s.Name, "err", err)
		} else if err != nil {
			return err
		}
	}
	return nil
}
