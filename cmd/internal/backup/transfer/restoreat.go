package transfer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/internal/paths"
	"github.com/localsnap/localsnap/internal/quote"
)

// A restore with [RestoreAllOptions.At] rewinds the catalog to that time, and hides the later backups. It then
// proceeds like any other, except that it changes no volume that exists.
//
// The repository learns of a deletion only from the next run. A volume that was deleted between the last run
// and the requested time is therefore restored too.

func (o RestoreAllOptions) rewinds() bool { return !o.At.IsZero() }

// cutoff returns the time of the newest backup that the restore may use. Users see the times of backups
// without fractions, so a whole second includes the backups within it.
func (o RestoreAllOptions) cutoff() time.Time {
	if o.At.Nanosecond() == 0 {
		return o.At.Add(time.Second - time.Nanosecond)
	}
	return o.At
}

// A pastVolume is a volume that may have existed at the requested time.
type pastVolume struct {
	departure               // of a volume in the catalog, only Volume is set
	backup    backup.Backup // the newest up to that time; until that is known, any that names the volume
}

// rewind replaces the catalog's volumes with those that existed at job.At, and reports the ones that it leaves
// out. Unreadable is set if the backups of an unknown volume cannot be read.
func (job *clusterRestore) rewind(ctx context.Context) (unreadable, err error) {
	c := job.catalog
	others, damaged, err := job.from.Others(ctx, c.ids())
	if err != nil {
		return nil, fmt.Errorf("look for deleted volumes: %w", err)
	}
	for _, e := range damaged {
		unreadable = errors.Join(unreadable, fmt.Errorf("a deleted volume may be missing: %w", e))
	}

	candidates, err := job.notYetDeleted(ctx, others)
	if err != nil {
		return nil, err
	}
	for _, v := range c.Volumes {
		candidates = append(candidates, pastVolume{departure{Volume: v}, backup.Backup{Volume: v.Path, ID: v.ID, User: v.Owner, Time: v.ownedAt}})
	}

	job.from = job.from.Until(job.cutoff())
	job.replaceVolumes(job.withBackups(ctx, candidates))
	if len(c.Volumes) == 0 {
		return nil, errors.Join(unreadable, fmt.Errorf("%v has no backup to restore in %s up to %s: see localsnap backup list", job.from, job.Directory, timeText(job.At)))
	}
	return unreadable, ctx.Err()
}

// selects reports whether a backup is of a volume that the caller has asked for and may restore.
func (job *clusterRestore) selects(b backup.Backup) bool {
	return paths.Within(b.Volume, job.Directory) && !job.foreign(job.freed.ownerOf(b))
}

// notYetDeleted returns the cluster's volumes among others that are not known to have been gone at job.At.
func (job *clusterRestore) notYetDeleted(ctx context.Context, others []backup.Other) (found []pastVolume, err error) {
	for _, other := range others {
		b := other.Latest
		if b.Cluster == "" && job.selects(b) {
			job.leaveOut(b, Skipped, unknownCluster)
		}
		if b.Cluster != job.catalog.Cluster {
			continue
		}

		d, err := job.readDeparture(ctx, b)
		if err != nil {
			return nil, err
		}
		switch {
		case !job.wasGone(other, d):
			found = append(found, pastVolume{d, b})
		case job.selects(b):
			job.leaveOutDeleted(b, d)
		}
	}
	return found, nil
}

// wasGone reports whether a run has missed a volume after its last backup, and no later than job.At.
func (job *clusterRestore) wasGone(v backup.Other, d departure) bool {
	missed := []time.Time{d.Gone}
	if d.Gone.IsZero() {
		missed = append(missed, v.Deleted)
	}
	for _, part := range job.catalog.parts {
		if part.covers(v.Latest.Volume, v.Latest.User) {
			missed = append(missed, part.Time)
		}
	}
	return slices.ContainsFunc(missed, func(t time.Time) bool { return t.After(v.Latest.Time) && !t.After(job.At) })
}

// withBackups returns the selected candidates that have a backup up to job.At, and reports the ones that have none.
func (job *clusterRestore) withBackups(ctx context.Context, candidates []pastVolume) (found []pastVolume) {
	for _, v := range candidates {
		b, err := job.from.Latest(ctx, v.backup.ID)
		switch {
		case err == nil && job.selects(b):
			found = append(found, pastVolume{v.departure, b})
		case !job.selects(v.backup):
		case err == nil:
			job.results.add(Result{Volume: v.backup.Volume, Outcome: Skipped, Note: "it had another directory or owner at that time"}, nil)
		case errors.Is(err, backup.ErrNoBackup):
			note := "it has no backup up to " + timeText(job.At) + ": it is newer, or its older backups were pruned"
			job.results.add(Result{Volume: v.backup.Volume, Outcome: Skipped, Note: note}, nil)
		default:
			job.results.add(Result{Volume: v.backup.Volume}, err)
		}
	}
	return found
}

// replaceVolumes makes the catalog list the given volumes, with their directories and pools.
func (job *clusterRestore) replaceVolumes(volumes []pastVolume) {
	c := job.catalog
	c.Volumes = nil
	taken := make(map[string]bool) // paths
	slices.SortStableFunc(volumes, func(a, b pastVolume) int { return preferForPath(a.backup, b.backup) })
	for _, v := range volumes {
		if taken[v.backup.Volume] {
			job.leaveOut(v.backup, Skipped, pathTaken)
			continue
		}
		taken[v.backup.Volume] = true
		c.Pools = append(c.Pools, slices.DeleteFunc(v.Pools, func(p poolEntry) bool { return c.hasPool(p.Name) })...)
		c.Directories = append(c.Directories, v.Directories...)
		c.Volumes = append(c.Volumes, c.entryOf(v.backup, v.Volume))
	}

	var distinct []directoryEntry
	for _, d := range c.Directories {
		if !taken[d.Path] {
			distinct = append(distinct, d)
		}
		taken[d.Path] = true
	}
	c.Directories = distinct
	c.addParents()
}

// preferForPath orders the backups of volumes that may have the same path: newest first, but bases last. A base has the path that
// its volume had at the upload, which can be long after the snapshot.
func preferForPath(a, b backup.Backup) int {
	switch {
	case a.IsBase() == b.IsBase():
		return b.Time.Compare(a.Time)
	case a.IsBase():
		return 1
	}
	return -1
}

// keepGroupSchedules gives each volume the schedule that its group has in the cluster now. The members of a
// group share one schedule, so restoring the former one could delete snapshots of the other members.
func (c *catalog) keepGroupSchedules(files []client.FileInfo) {
	inService := make(map[groupKey]volumeEntry)
	for _, f := range files {
		if inSets(f) {
			member := describeVolume(f)
			inService[member.group()] = member
		}
	}

	for i, v := range c.Volumes {
		if member, found := inService[v.group()]; found {
			c.Volumes[i].Every, c.Volumes[i].Keep, c.Volumes[i].At = member.Every, member.Keep, member.At
		}
	}
}

// checkRewind reports whether a restore to an earlier time must skip the volume, and fails if it cannot create it.
func (r *volumeRestore) checkRewind() (skip bool, err error) {
	exists := r.file.ID != ""
	switch {
	case exists && !r.related():
		return false, errors.New("another volume has this path: rename that volume, and repeat the command; " + r.restoreHint(r.latest))
	case exists && !r.current() && !r.unfinished():
		r.notes = append(r.notes, "it exists, and keeps its present content", r.restoreHint(r.latest))
		return true, nil
	case r.group != nil && !r.group.includes(r.entry):
		return false, fmt.Errorf("no complete set of group %s includes it up to %s; %s", r.entry.Group, timeText(r.At), r.restoreHint(r.latest))
	}
	return false, nil
}

// unfinished reports whether a restore has created the volume and has never completed it.
func (r *volumeRestore) unfinished() bool {
	return stateOf(r.file) == client.Standby && r.file.Restored.Snapshot == ""
}

// leaveOutDeleted reports a deleted volume, with the command that restores it with its settings.
func (job *clusterRestore) leaveOutDeleted(latest backup.Backup, d departure) {
	note := "deleted, or no longer in the backed-up directory"
	if pv := job.catalog.entryOf(latest, d.Volume).PersistentVolume; pv != nil && pv.Claim != "" {
		note += "; it was the claim " + pv.Namespace + "/" + pv.Claim
	}

	note += fmt.Sprintf("; to restore it: localsnap backup restore --all %s %s --at %s", quote.Argument(job.from.String()), quote.Argument(latest.Volume), quote.Argument(timeText(latest.Time)))
	if job.From != "" {
		note += " --from " + quote.Argument(job.From)
	}
	job.results.add(Result{Volume: latest.Volume, Outcome: Skipped, Time: latest.Time.UTC(), Note: note}, nil)
}
