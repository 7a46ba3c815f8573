package transfer

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/internal/paths"
)

// A failover has no repository, so each follow run must leave the standby site ready for one. An update never deletes
// a volume, so the site keeps the copies of deleted volumes and of purged users. This file gives the latter to root,
// and records which sources are deleted.

// hasCopies reports whether the restored directory has standby volumes of the catalog's cluster.
func (job *clusterRestore) hasCopies(t *tree) bool {
	for _, f := range t.files {
		if stateOf(f) == client.Standby && f.Restored.Cluster == job.catalog.Cluster && paths.Within(f.File, job.Directory) {
			return true
		}
	}
	return false
}

// revokeAccess takes this cluster's copies from the former users, and ends the shares of copies that the run does not
// update. It precedes the updates, because those can fail. sources holds the catalog's entries, by the ID of their copy.
func (job *clusterRestore) revokeAccess(ctx context.Context, t *tree, sources map[string]volumeEntry) (problems error) {
	if job.rewinds() || !job.Follow && !job.hasCopies(t) {
		return nil
	}

	serving := make(map[string]bool) // owners with a volume that is in service
	for _, f := range t.files {
		if f.Type == client.Volume && stateOf(f) != client.Standby && !job.replaced(t, f) {
			serving[f.User] = true
		}
	}
	directories := make(map[string]string) // owners, by path
	for _, d := range job.catalog.Directories {
		directories[d.Path] = d.Owner
	}

	for _, at := range slices.Sorted(maps.Keys(t.files)) {
		f := t.files[at]
		source, cataloged := sources[f.ID]
		var err error
		switch {
		case f.Type == client.Directory:
			if directories[at] != f.User && job.isFormersDirectory(f, serving[f.User]) {
				err = job.disown(ctx, t, f)
			}
		case !paths.Within(at, job.Directory):
		case source.Owner != f.User && job.isFormersVolume(t, f):
			err = job.disown(ctx, t, f)
		case cataloged && stateOf(f) == client.Standby && !paths.Within(source.Path, job.Directory):
			err = job.endShares(ctx, source, f)
		}
		if err != nil {
			problems = errors.Join(problems, fmt.Errorf("%s may still be open to a user that has lost its access: %w", at, err))
		}
	}
	return problems
}

// purgedElsewhere reports whether only another cluster has purged the last user of a name. A purge in this cluster has
// left no file of that user.
func (job *clusterRestore) purgedElsewhere(user string) bool {
	return job.admin && job.freed.isFormer(user, job.freedHere[user])
}

// isFormersDirectory reports whether a directory, which the catalog does not give to its owner, belongs to a former user.
// A run may have created it after the purge, from an older catalog. So its age counts only if the name is in use here.
func (job *clusterRestore) isFormersDirectory(d client.FileInfo, nameInUse bool) bool {
	selected := paths.Within(d.File, job.Directory) || paths.Within(job.Directory, d.File)
	belongsToNoSuccessor := !nameInUse || job.freed.isFormer(d.User, micros(d.Time))
	return selected && job.purgedElsewhere(d.User) && belongsToNoSuccessor
}

// isFormersVolume is the same for a volume. Of those in service, it considers only the ones of a site that is being
// made a standby.
func (job *clusterRestore) isFormersVolume(t *tree, f client.FileInfo) bool {
	since := f.Time
	if stateOf(f) == client.Standby {
		since = min(since, f.Restored.Time)
	}

	isCopy := stateOf(f) == client.Standby && (f.Restored.Cluster == job.catalog.Cluster || f.Restored.SourceDeleted)
	followsSource := isCopy || job.replaced(t, f)
	return followsSource && job.purgedElsewhere(f.User) && job.freed.isFormer(f.User, micros(since))
}

// endedQuotas returns an entry without limits for each of this cluster's quotas that a purge has removed at the source.
func (job *clusterRestore) endedQuotas(have []client.Quota) (ended []quotaEntry) {
	if !job.Follow || job.Directory != "/" {
		return nil
	}

	cataloged := make(map[string]bool)
	for _, q := range job.catalog.Quotas {
		cataloged[q.User] = true
	}
	for _, q := range have {
		if !cataloged[q.User] && job.purgedElsewhere(q.User) && job.catalog.listsAllAfter(job.freed[q.User], q.User) {
			ended = append(ended, quotaEntry{User: q.User})
		}
	}
	return ended
}

// disown gives a volume or directory to root.
func (job *clusterRestore) disown(ctx context.Context, t *tree, f client.FileInfo) error {
	chown := func() error {
		return send(ctx, job.Cluster, job.API.ChangeOwner, client.ChangeOwnerRequest{File: f.File, Owner: root})
	}
	err := chown()
	if err != nil && f.Type == client.Volume {
		err = job.retryWithoutUpdate(ctx, f, chown, err)
	}
	if err != nil {
		return err
	}

	if f.Type == client.Directory {
		job.note(formerOwnerNote(f.File, f.User))
	} else {
		t.disowned[f.ID] = f.User
	}
	f.User, f.Group, f.HasShares = root, "", false
	t.files[f.File] = f
	return nil
}

// retryWithoutUpdate ends the reservation of an interrupted update of f, and repeats a request. If there is no such
// reservation, it returns the refusal of the first attempt.
func (job *clusterRestore) retryWithoutUpdate(ctx context.Context, f client.FileInfo, request func() error, refusal error) error {
	held, err := job.reservations(ctx, f.File)
	if err != nil || len(held) == 0 {
		return refusal
	}

	for _, r := range held {
		if err := job.unreserve(ctx, r); err != nil {
			return err
		}
	}
	return job.whileOccupied(ctx, request)
}

// reportRemnant handles a volume that belongs to no entry of the catalog.
func (job *clusterRestore) reportRemnant(ctx context.Context, t *tree, f client.FileInfo) {
	r := Result{Volume: f.File, Outcome: Skipped, Note: "not in the catalog; delete it when it is no longer needed"}
	standby := stateOf(f) == client.Standby
	if standby && f.Restored.Time != 0 {
		r.Time = micros(f.Restored.Time)
	}

	// It is no longer updated with its group, and would miss the end of a share.
	err := errors.Join(job.ungroup(ctx, f), job.endShares(ctx, volumeEntry{}, f))
	if standby {
		var unrecorded error
		r.SourceDeleted, unrecorded = job.recordDeletedSource(ctx, f)
		err = errors.Join(err, unrecorded)
	}

	if r.SourceDeleted {
		r.Note = "not in the catalog, and deleted at the source, so a failover leaves it on standby; delete it when it is no longer needed"
	}
	if formerOwner := t.disowned[f.ID]; formerOwner != "" {
		r.Note += "; " + formerOwnerNote(f.File, formerOwner)
	}
	job.results.add(r, err)
}

// recordDeletedSource tells the cluster if the source of a standby volume, which is not in the catalog, is deleted.
func (job *clusterRestore) recordDeletedSource(ctx context.Context, f client.FileInfo) (recorded bool, err error) {
	if f.Restored.SourceDeleted {
		return true, nil
	}
	deleted, err := job.isSourceDeleted(ctx, f)
	if err != nil || !deleted {
		return false, err
	}

	if job.format < 18 {
		job.Log.Warn("a failover would activate the copy of a deleted volume: upgrade all metadata servers", "volume", f.File)
		return false, nil
	}
	err = job.setSourceDeleted(ctx, f, true)
	return err == nil, err
}

func (job *clusterRestore) setSourceDeleted(ctx context.Context, f client.FileInfo, deleted bool) error {
	return send(ctx, job.Cluster, job.API.SetSourceDeleted, client.SetSourceDeletedRequest{User: job.User, File: f.File, Deleted: deleted})
}

// isSourceDeleted reports whether a run has recorded the deletion of the source of f. The absence from a catalog proves
// that only if the catalog lists the whole cluster. Otherwise the volume may have another directory or owner by now.
func (job *clusterRestore) isSourceDeleted(ctx context.Context, f client.FileInfo) (bool, error) {
	latest, err := job.from.Latest(ctx, f.Restored.Source)
	if errors.Is(err, backup.ErrNoBackup) || errors.Is(err, backup.ErrDamaged) {
		latest, err = backup.Backup{Volume: f.File, ID: f.Restored.Source, User: f.User, Time: micros(f.Restored.Time)}, nil
	}
	if err != nil {
		return false, err
	}

	if purged, err := job.from.IsDeleted(ctx, latest); purged || err != nil {
		return purged, err
	}
	d, err := job.readDeparture(ctx, latest)
	if err != nil || d.Remains {
		return false, err
	}
	return d.Gone.After(latest.Time) || job.catalog.listsAllAfter(latest.Time, latest.User), nil
}

// listsAllAfter reports whether a part of the catalog lists all volumes of the cluster at a later time than t.
// Other users' entries may be missing from that part, but not those of owner.
func (c *catalog) listsAllAfter(t time.Time, owner string) bool {
	return slices.ContainsFunc(c.parts, func(part *catalog) bool {
		return part.User == root && part.covers("/", owner) && part.Time.After(t)
	})
}
