package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/internal/paths"
)

// BackupAll backs up the volumes below dir that c.User can access, and writes a catalog from which
// [Cluster.RestoreAll] recreates them with their directories and settings. It also records which
// volumes the cluster has deleted. A volume that fails does not stop the others, but causes an error.
// A volume that is renamed meanwhile is still backed up, and one that is deleted is skipped.
//
// The volumes with the least work go first (schedule.go). The members of a group are backed up from one
// instant, including those outside dir.
//
// It returns [ErrUnaccepted], before it writes, while a restore of the metadata waits for its acceptance.
func (c *Cluster) BackupAll(ctx context.Context, dir string, to *backup.Repository, w *backup.Work) ([]Result, error) {
	patient := *c
	patient.readTimeout = c.Patience // or a volume whose replicas are down would block the others
	patient.siblings, patient.parents = make(siblings), make(map[string]backup.Relative)
	job := &clusterBackup{Cluster: &patient, to: to, work: w, files: make(map[string]client.FileInfo), vanished: make(map[string]bool)}
	return job.results.end(job.run(ctx, dir))
}

// clusterBackup holds the state of one call to BackupAll.
type clusterBackup struct {
	*Cluster
	who     identity
	to      *backup.Repository
	work    *backup.Work
	results results
	catalog *catalog
	files   map[string]client.FileInfo   // the volumes of the catalog, by ID
	bases   map[string][]client.Snapshot // by the ID of their volume
	listed  time.Time                    // when their listing ended

	readBacks *readBacks

	mu       sync.Mutex
	vanished map[string]bool // IDs of volumes that were gone before their first backup; guarded by mu
}

func (job *clusterBackup) run(ctx context.Context, dir string) error {
	if err := job.CheckAccepted(ctx); err != nil {
		return err
	}
	if err := job.checkReplicas(ctx); err != nil {
		return err
	}
	if err := job.describe(ctx, dir); err != nil {
		return err
	}
	job.listed, job.work.Began = time.Now().UTC(), job.catalog.Time
	previous, err := job.previous(ctx)
	if err != nil {
		return err
	}
	if err := job.describeBases(ctx, previous); err != nil {
		return err
	}
	if err := job.describeFreedNames(ctx, previous); err != nil {
		return err
	}
	if err := job.CheckAccepted(ctx); err != nil { // again, because the requests above outlast a restore of the metadata
		return err
	}

	if previous == nil { // the first run may take days, and its backups are useful before it ends
		fitted, _ := job.catalog.fit(maxEntries)
		if err := fitted.write(ctx, job.to); err != nil {
			return err
		}
	}
	if err := job.to.Expect(ctx, slices.Collect(maps.Keys(job.files))); err != nil && ctx.Err() == nil {
		job.Log.Warn("cannot record the new volumes in advance; each backup records its own", "err", err)
	}
	job.readBacks = newReadBacks(previous)
	if err := runInOrder(ctx, job.schedule(ctx), job.backUpAndReadBack); err != nil {
		return err
	}
	unchecked := job.readBacks.end(job.catalog)
	job.catalog.Volumes = slices.DeleteFunc(job.catalog.Volumes, func(v volumeEntry) bool { return job.vanished[v.ID] })
	fitted, omitted := job.catalog.fit(maxEntries)
	if previous != nil {
		if err := job.recordDepartures(ctx, previous, fitted); err != nil {
			return err
		}
	}
	if err := fitted.write(ctx, job.to); err != nil {
		return err
	}
	if previous != nil {
		job.releaseBases(ctx, previous)
	}
	err = errors.Join(job.recordDeletions(ctx), unchecked)
	if len(omitted) > 0 {
		err = errors.Join(err, fmt.Errorf("the volumes were backed up, but not the settings and directories of %s, which exceed the catalog's limit of %d MiB: "+
			"delete some, or back up the directories separately", strings.Join(omitted, ", "), maxEntries>>20))
	}
	return err
}

// previous returns the catalog that this run replaces, or nil if there is no readable one. It fails if the backend
// does, because replacing an intact catalog unread would lose the settings of deleted volumes.
func (job *clusterBackup) previous(ctx context.Context) (c *catalog, err error) {
	content, err := job.to.Catalog(ctx, job.catalog.Cluster, job.catalog.scope())
	unreadable := errors.Is(err, backup.ErrDamaged) || errors.Is(err, place.ErrDenied)
	if err != nil && !unreadable {
		return nil, fmt.Errorf("read the catalog: %w", err)
	}

	if content != nil {
		c, err = parseCatalog(content, job.to)
	}
	if err != nil {
		job.Log.Warn("replacing this cluster's unreadable catalog", "err", err)
	}
	return c, nil
}

// describe builds the catalog of dir.
func (job *clusterBackup) describe(ctx context.Context, dir string) error {
	who, err := job.identify(ctx)
	switch {
	case err != nil:
		return err
	case who.cluster == "":
		return errOld
	case paths.Within(dir, client.RecycleBin):
		return fmt.Errorf("%s holds deleted volumes, which cannot be backed up", dir)
	}
	c := &catalog{Format: catalogFormat, Cluster: who.cluster, Directory: dir, User: job.User, Time: time.Now().UTC()}
	job.who, job.catalog = who, c
	unlisted := make(map[string]bool)
	files, err := job.walkUntilStable(ctx, dir, func(dir string, err error) {
		if !unlisted[dir] {
			job.results.unlisted(dir, err)
		}
		unlisted[dir] = true
	})
	if err != nil {
		return err
	}
	for at := dir; at != "/"; at = path.Dir(at) {
		found, err := get(ctx, job.Cluster, job.API.ListFile, client.ListFileRequest{User: job.User, File: at})
		if err != nil && !client.Refused(err, client.InvalidUser) {
			return err
		}
		files = append(found.FileInfos, files...)
	}
	var disposable []client.FileInfo
	for _, f := range files {
		switch {
		case f.User != job.User && job.User != root:
		case f.Type == client.Directory:
			c.Directories = append(c.Directories, directoryEntry{Path: f.File, Owner: f.User})
			if unlisted[f.File] && !slices.Contains(c.Partial, f.User) {
				c.Partial = append(c.Partial, f.User)
			}
		case stateOf(f) == client.Standby:
			job.results.add(Result{Volume: f.File, Outcome: Skipped, Note: "standby volume"}, nil)
		case f.Label == client.ScratchLabel && f.Backup != nil && f.Backup.MaxAge == 0:
			job.results.add(Result{Volume: f.File, Outcome: Skipped, Note: "scratch volume"}, nil)
		case f.SkipsBackup:
			disposable = append(disposable, f)
			job.results.add(Result{Volume: f.File, Outcome: Skipped, Note: disposableNote}, nil)
		default:
			job.files[f.ID] = f
			c.Volumes = append(c.Volumes, describeVolume(f))
		}
	}
	if err := job.describeClones(ctx, disposable, who.admin); err != nil {
		return err
	}
	if err := job.describePools(ctx); err != nil || !who.admin {
		return err
	}
	return job.describeQuotas(ctx)
}

func describeVolume(f client.FileInfo) volumeEntry {
	v := volumeEntry{
		Path: f.File, ID: f.ID, Owner: f.User, Pool: poolOf(f),
		StripeUnit: f.StripeUnit, StripeCount: f.StripeCount, ReadOnly: f.Readonly, Label: f.Label, Group: f.Group,
		PersistentVolume: f.PersistentVolume, Protected: f.Protection != "", FromShare: f.FromShare,
	}
	if f.Deleting {
		v.Deleting, v.Group = true, ""
	}
	if s := f.Schedule; s != nil {
		v.Every, v.Keep, v.At = s.Every, s.Keep, s.At
	}
	if l := f.Limit; l != nil {
		v.IOPS, v.Bandwidth, v.Burst = l.IOPS, l.Bandwidth, l.Burst
	}
	if f.Backup != nil {
		v.BackupAge = &f.Backup.MaxAge
	}
	if f.Restored != nil {
		v.Source = f.Restored.Source
	}
	return v
}

// describePools adds all pools to a catalog of the entire cluster, and the used ones to another.
func (job *clusterBackup) describePools(ctx context.Context) error {
	c := job.catalog
	found, err := get(ctx, job.Cluster, job.API.ListPools, client.ListPoolsRequest{})
	for _, p := range found.Pools {
		if c.covers("/", root) || slices.ContainsFunc(c.Volumes, func(v volumeEntry) bool { return v.Pool == p.Name }) {
			c.Pools = append(c.Pools, poolEntry{p.Name, p.Class, p.Replicas})
		}
	}
	return err
}

// describeQuotas adds all quotas to a catalog of the entire cluster, and those of the owners to another.
func (job *clusterBackup) describeQuotas(ctx context.Context) error {
	c := job.catalog
	owners := make(map[string]bool)
	for _, v := range c.Volumes {
		owners[v.Owner] = true
	}
	found, err := get(ctx, job.Cluster, job.API.ListQuotas, client.ListQuotasRequest{})
	for _, q := range found.Quotas {
		if c.Directory == "/" || owners[q.User] {
			c.Quotas = append(c.Quotas, quotaEntry{User: q.User, MaxSize: q.MaxSize, MaxUsed: q.MaxUsed})
		}
	}
	return err
}

// backUp backs up one volume, or the members of one group, and records the results. It reports whether a restore
// would take the content of all of them from the new backups.
func (job *clusterBackup) backUp(ctx context.Context, entries []volumeEntry) (complete bool, _ error) {
	defer func() {
		for _, v := range entries {
			job.work.Finish(v.ID)
		}
	}()

	var attempts []attempt
	saved := 0
	for _, v := range entries {
		f := job.files[v.ID]
		if f.Mark != "" && f.Image == nil { // the mark of an image volume is that of its draft
			job.results.add(job.skip(f, "incomplete: "+string(f.Mark)), nil)
			continue
		}
		if !slices.ContainsFunc(attempts, func(a attempt) bool { return a.volume.ID == v.ID }) {
			more, err := job.attempt(ctx, f)
			if err != nil {
				return false, err
			}
			attempts = append(attempts, more...)
		}
		r, err := job.complete(ctx, v, attemptOf(f, attempts))
		if stopsAll(ctx, err) {
			return false, err
		}
		if r.Outcome == BackedUp {
			saved++
		}
		r.Volume = v.Path
		job.results.add(r, err)
	}
	for _, a := range attempts {
		if _, listed := job.files[a.volume.ID]; !listed && !job.deleted(ctx, a) {
			job.results.add(Result{Volume: a.volume.File, Outcome: BackedUp, Time: a.made.Time.UTC(), Note: "in group " + a.volume.Group}, a.err)
		}
	}

	breaksSet := func(a attempt) bool { return a.err != nil || a.volume.Group != "" && len(a.made.Members) == 0 }
	return saved == len(entries) && !slices.ContainsFunc(attempts, breaksSet), nil
}

// maxRenames is how often the backup of a volume starts over because the volume was renamed.
const maxRenames = 2

// attempt backs up a volume of the catalog, under the path and with the group that it has by now.
func (job *clusterBackup) attempt(ctx context.Context, listed client.FileInfo) ([]attempt, error) {
	f, err := job.current(ctx, listed)
	if err != nil {
		return []attempt{{volume: listed, err: err}}, nil
	}
	for renames := 0; ; renames++ {
		attempts, err := job.backUpHead(ctx, f, job.to, job.work)
		if err != nil || attemptOf(f, attempts).err == nil || renames == maxRenames {
			return attempts, err
		}
		now, err := job.current(ctx, f)
		if err != nil || now.File == f.File {
			return attempts, nil // they have the error
		}
		f = now
	}
}

// deleted reports whether an attempt has failed only because its volume no longer exists.
func (job *clusterBackup) deleted(ctx context.Context, a attempt) bool {
	if a.err == nil {
		return false
	}
	_, err := job.current(ctx, a.volume)
	return errors.Is(err, errDeleted)
}

// complete follows the backup of a volume with those of the snapshots from which it was cloned. In that
// order, the latest backup is never an old snapshot. It saves the newest first, so that each differs little from one
// that the repository has.
func (job *clusterBackup) complete(ctx context.Context, v volumeEntry, a attempt) (Result, error) {
	if job.deleted(ctx, a) {
		return job.skip(job.files[v.ID], errDeleted.Error()), nil
	}
	for _, why := range []error{errNoImage, errLastImageDeleted} {
		if errors.Is(a.err, why) {
			return job.skip(job.files[v.ID], why.Error()), nil
		}
	}
	if a.err != nil {
		return Result{}, a.err
	}
	made := a.made
	for _, base := range slices.Backward(job.bases[v.ID]) {
		if err := job.backUpBase(ctx, a, base); err != nil {
			return Result{}, fmt.Errorf("the volume was backed up, but not its snapshot %s, which a restore needs: %w", cmp.Or(base.Name, base.UUID), err)
		}
	}
	result := Result{Outcome: BackedUp, Time: made.Time.UTC()}
	if v.Deleting {
		result.Note = deletingNote
	}
	if made.Healed.Equal(made.Time) {
		result.Note = "stored blocks that an earlier backup had missed; the earlier backups are doubtful"
	}
	return result, nil
}

// skip returns the result of a volume that cannot be backed up for a harmless reason. The volume stays
// in the catalog only if it has an earlier backup.
func (job *clusterBackup) skip(f client.FileInfo, why string) Result {
	job.mu.Lock()
	defer job.mu.Unlock()
	job.vanished[f.ID] = f.Backup == nil || f.Backup.Time == 0
	return Result{Volume: f.File, Outcome: Skipped, Note: why}
}

// recordDeletions copies the cluster's records of deleted volumes to the repository.
func (job *clusterBackup) recordDeletions(ctx context.Context) error {
	var ids []string
	for from := uint64(0); ; {
		found, err := get(ctx, job.Cluster, job.API.GetDeletions, client.DeletionsRequest{User: job.User, From: from})
		if err != nil {
			return err
		}
		ids, from = append(ids, found.IDs...), found.Next
		if from == 0 {
			return job.to.RecordDeletions(ctx, job.catalog.Cluster, ids)
		}
	}
}
