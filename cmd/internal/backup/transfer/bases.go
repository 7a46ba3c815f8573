package transfer

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
)

// A base is a snapshot that BackupAll saves in addition to its volume, and that RestoreAll recreates
// (restorebases.go). Its time identifies it, because a name can be deleted and used again.
// Its backup is marked as a base, so that it displaces no other backup (see [backup.Backup.IsBase]).
// A snapshot becomes a base, through addBase, for one of these reasons:
//
//   - It has a name and clones. The restored clones then share its blocks again.
//   - It is shared with other users, or is the newest image of an image volume.
//   - It is hidden, and several clones or a guest's clone read from its volume's hidden snapshots. Only an
//     administrator can save it.
//   - It has the name of an earlier base. A standby site would otherwise keep the old content under that name.

// maxPublished bounds volumeEntry.Published.
const maxPublished = 256

// A link connects an unflattened clone to the snapshot that it reads from.
type link struct {
	clone    string // ID
	parent   string // ID of the snapshot's volume
	snapshot client.Snapshot
	private  bool // the clone is the private copy of a job
}

// describeClones links the catalog's clones to their parents, and selects the bases that they need. The skipped
// disposable clones count for named snapshots, because jobs will clone those again after a restore. The private copies
// of an image volume do not count, because the next jobs start from its newest image.
func (job *clusterBackup) describeClones(ctx context.Context, disposable []client.FileInfo, admin bool) error {
	files := slices.Clone(disposable)
	for _, v := range job.catalog.Volumes {
		files = append(files, job.files[v.ID])
	}
	links, err := job.findLinks(ctx, files)
	if err != nil {
		return err
	}
	job.dropDeleted(links, admin)

	job.bases = make(map[string][]client.Snapshot)
	volumes := job.catalog.byID()
	hidden := make(map[string][]link) // by parent
	for _, l := range links {
		clone, parent, at := volumes[l.clone], volumes[l.parent], micros(l.snapshot.Time)
		if parent == nil {
			continue
		}
		job.parents[l.clone] = backup.Relative{ID: l.parent, Time: at}
		named := l.snapshot.Name != ""
		if !named && !slices.ContainsFunc(parent.Hidden, at.Equal) {
			parent.Hidden = append(parent.Hidden, at)
		}

		switch {
		case named && clone != nil:
			clone.Parent, clone.ParentTime = l.parent, job.addBase(l.parent, l.snapshot)
		case named && l.private && job.files[l.parent].Image != nil:
		case named:
			job.addBase(l.parent, l.snapshot)
		case clone != nil:
			clone.Parent = l.parent
			hidden[l.parent] = append(hidden[l.parent], l)
		}
	}

	for _, siblings := range hidden {
		needed := len(siblings) > 1 || volumes[siblings[0].clone].FromShare // see volumeRestore.parent
		if admin && needed {
			job.addHiddenBases(ctx, siblings, volumes)
		}
	}
	job.chainSiblings(links, volumes)
	job.chainFlattened(ctx, volumes)
	return nil
}

// chainSiblings orders a volume's new clones whose snapshots the run does not save, newest first. The first backup of
// each can then be incremental to that of the previous clone in the chain, instead of repeating the parent's changes.
func (job *clusterBackup) chainSiblings(links []link, volumes map[string]*volumeEntry) {
	previous := make(map[string]*volumeEntry) // by parent
	for _, l := range slices.Backward(links) {
		clone, last := volumes[l.clone], job.files[l.clone].Backup
		isNew := last == nil || last.Time == 0
		if clone == nil || !isNew || !clone.ParentTime.IsZero() {
			continue
		}
		if sibling := previous[l.parent]; sibling != nil {
			clone.sibling, clone.rank = sibling.ID, sibling.rank+1
			job.siblings[clone.ID] = []backup.Relative{{ID: sibling.ID, Time: time.Now()}}
		}
		previous[l.parent] = clone
	}
}

func (c *catalog) byID() map[string]*volumeEntry {
	volumes := make(map[string]*volumeEntry)
	for i, v := range c.Volumes {
		volumes[v.ID] = &c.Volumes[i]
	}
	return volumes
}

// findLinks returns the links of the unflattened clones among files, oldest snapshot first.
func (job *clusterBackup) findLinks(ctx context.Context, files []client.FileInfo) (links []link, err error) {
	for _, f := range files {
		if f.Status != client.Unflattened {
			continue
		}
		found, err := get(ctx, job.Cluster, job.API.GetFamily, client.FamilyRequest{User: job.User, File: f.File})
		if _, rejected := errors.AsType[*client.Error](err); err != nil && !rejected { // a rejection means that the volume is gone
			return nil, err
		}

		i := slices.IndexFunc(found.Family, func(r client.Relative) bool { return r.ID == f.ID })
		if i > 0 && found.Family[i].Parent != nil {
			links = append(links, link{clone: f.ID, parent: found.Family[i-1].ID, snapshot: *found.Family[i].Parent, private: f.Private})
		}
	}
	slices.SortStableFunc(links, func(a, b link) int { return cmp.Compare(a.snapshot.Time, b.snapshot.Time) })
	return links, nil
}

// dropDeleted removes the volumes whose deletion is deferred from the catalog. An administrator's catalog keeps
// those from which one of its live volumes reads.
func (job *clusterBackup) dropDeleted(links []link, admin bool) {
	parents := make(map[string]string)
	for _, l := range links {
		parents[l.clone] = l.parent
	}
	needed := make(map[string]bool)
	for _, v := range job.catalog.Volumes {
		if v.Deleting || !admin {
			continue
		}
		for id := parents[v.ID]; id != "" && !needed[id]; id = parents[id] {
			needed[id] = true
		}
	}

	var kept []volumeEntry
	for _, v := range job.catalog.Volumes {
		if !v.Deleting || needed[v.ID] {
			kept = append(kept, v)
			continue
		}
		delete(job.files, v.ID)
		job.results.add(Result{Volume: v.Path, Outcome: Skipped, Note: deletingNote}, nil)
	}
	job.catalog.Volumes = kept
}

// addBase makes a snapshot a base of the volume with an ID, and returns its time. It returns the zero time for
// a snapshot from the future, whose backup would hide the volume's latest, and for one that nothing can read after a restore of the metadata.
func (job *clusterBackup) addBase(id string, s client.Snapshot) time.Time {
	if micros(s.Time).After(time.Now()) || s.Doubtful || s.Status == client.SnapshotError {
		return time.Time{}
	}

	i, known := slices.BinarySearchFunc(job.bases[id], s, func(a, b client.Snapshot) int { return cmp.Compare(a.Time, b.Time) })
	if !known {
		job.bases[id] = slices.Insert(job.bases[id], i, s)
	}
	return micros(s.Time)
}

// addHiddenBases adds the bases for the links to one volume's hidden snapshots. Each clone of a volume's current
// content has its own snapshot, so consecutive snapshots with equal content share one base.
func (job *clusterBackup) addHiddenBases(ctx context.Context, links []link, volumes map[string]*volumeEntry) {
	base := links[0].snapshot
	for _, l := range links {
		if !job.knownEqual(ctx, base, l.snapshot) {
			base = l.snapshot
		}
		volumes[l.clone].ParentTime = job.addBase(l.parent, base)
	}
}

// knownEqual reports whether one request shows that two snapshots have the same content.
func (job *clusterBackup) knownEqual(ctx context.Context, a, b client.Snapshot) bool {
	if a.UUID == b.UUID {
		return true
	}
	found, err := get(ctx, job.Cluster, job.API.GetChangedRanges, client.ChangedRangesRequest{User: job.User, UUID: b.UUID, Base: a.UUID})
	unchanged := len(found.Ranges) == 0 && found.Next == 0
	return err == nil && unchanged && a.FileLength == b.FileLength
}

// describeBases adds the snapshots that are shared or reuse a name, and enters all bases in the catalog. Previous may be nil.
func (job *clusterBackup) describeBases(ctx context.Context, previous *catalog) error {
	before := cmp.Or(previous, new(catalog)).byID()
	for id, v := range job.catalog.byID() {
		had := cmp.Or(before[id], new(volumeEntry))
		v.Published = publish(had.Published, had.Bases) // version 0.8.0 records only the bases
		if err := job.addPublishedBases(ctx, v); err != nil {
			return err
		}

		if f := job.files[id]; f.Image != nil && f.Image.Doubtful { // its backup fails, so keep the pins of the last one
			v.Image, v.Bases, v.Shares, v.Unshared = had.Image, had.Bases, had.Shares, had.Unshared
			continue
		}
		for _, s := range job.bases[id] {
			v.Bases = append(v.Bases, baseEntry{Name: s.Name, Time: micros(s.Time), System: s.MadeBy != client.ByUser || s.Name == ""})
		}
		v.Published = publish(v.Published, v.Bases)
		v.Unshared = v.unsharedSince(*had, job.imagesSince(ctx, *v, previous))
	}
	return nil
}

// addPublishedBases makes a base of each snapshot that is shared, is the newest image, or has taken the name of an
// earlier base.
func (job *clusterBackup) addPublishedBases(ctx context.Context, v *volumeEntry) error {
	f := job.files[v.ID]
	if len(v.Published) == 0 && !f.HasShares && f.Image == nil {
		return nil
	}

	snapshots, err := job.snapshotsOf(ctx, f)
	var image client.Snapshot
	for _, s := range snapshots {
		if s.Doubtful { // nothing can read it
			continue
		}
		isImage := f.Image != nil && s.MadeBy == client.ByUser
		if isImage && s.Time >= image.Time {
			v.Image, image = imageEntry(s), s
		}
		if s.Shared() {
			v.Shares = append(v.Shares, shareOf(s))
		}
		if s.Shared() || slices.ContainsFunc(v.Published, func(b baseEntry) bool { return b.conflicts(s) }) {
			job.addBase(v.ID, s)
		}
	}
	if v.Image != nil {
		job.addBase(v.ID, image)
	}
	return err
}

// snapshotsOf returns the snapshots of a listed volume, which may have been renamed since. It returns none if the
// volume is gone, or keeps changing its path.
func (job *clusterBackup) snapshotsOf(ctx context.Context, f client.FileInfo) ([]client.Snapshot, error) {
	for range maxRenames + 1 {
		snapshots, listErr := job.snapshots(ctx, f.File)
		now, err := job.current(ctx, f)
		switch {
		case errors.Is(err, errDeleted), client.Refused(err, client.InvalidUser):
			return nil, nil
		case err != nil:
			return nil, err
		case now.File == f.File && !client.Refused(listErr, client.NotExist):
			return snapshots, listErr
		}
		f = now
	}
	return nil, nil
}

// conflicts reports whether s is another snapshot with the name of a user's base.
func (b baseEntry) conflicts(s client.Snapshot) bool {
	return !b.System && s.Name == b.Name && !micros(s.Time).Equal(b.Time)
}

// publish returns a volumeEntry.Published that also has the names of some bases.
func publish(published, bases []baseEntry) []baseEntry {
	published = slices.Clone(published)
	for _, base := range bases {
		if base.System {
			continue
		}
		if i := slices.IndexFunc(published, func(b baseEntry) bool { return b.Name == base.Name }); i >= 0 {
			base = published[i]
			published = slices.Delete(published, i, i+1)
		}
		published = append(published, base)
	}
	return published[max(0, len(published)-maxPublished):]
}

// backUpBase backs up and pins a base of an attempt's volume. It is no error if the snapshot was deleted meanwhile.
func (job *clusterBackup) backUpBase(ctx context.Context, a attempt, s client.Snapshot) (err error) {
	v := a.volume
	if s.UUID == a.made.Snapshot { // the attempt has stored this image, whose hold must stay
		return job.pinBase(ctx, v, s)
	}

	var b backup.Backup
	if s.Name != "" {
		b, err = job.backUpSnapshot(ctx, v, s.Name, job.catalog.asBase(), job.to, job.work)
	}
	if err != nil && !snapshotGone(err) {
		return err
	}

	if saved := err == nil && b.Time.Equal(micros(s.Time)); saved {
		return nil
	}
	return job.backUpHidden(ctx, v, s) // it is hidden, or has just lost its name
}

// backUpHidden backs up and pins a snapshot by its UUID. If the snapshot is gone, or the cluster is too old to serve it,
// it pins an earlier run's backup, if there is one.
func (job *clusterBackup) backUpHidden(ctx context.Context, v client.FileInfo, s client.Snapshot) error {
	s.Name = ""        // it may be another snapshot's by now
	v.Deleting = false // the snapshot may be from before the deletion
	_, err := job.upload(ctx, job.catalog.Cluster, v, s, job.catalog.asBase(), job.to, job.work)
	if err == nil {
		return nil
	}

	_, unreadable := get(ctx, job.Cluster, job.API.GetChangedRanges, client.ChangedRangesRequest{User: job.User, UUID: s.UUID, Length: 4096})
	if !snapshotGone(unreadable) {
		return err
	}
	return job.pinBase(ctx, v, s)
}

// pinBase pins the backup of a snapshot for the catalog, if there is one.
func (job *clusterBackup) pinBase(ctx context.Context, v client.FileInfo, s client.Snapshot) error {
	earlier, err := job.to.At(ctx, v.ID, micros(s.Time))
	if errors.Is(err, backup.ErrNoBackup) {
		return nil
	}
	if err != nil {
		return err
	}
	return job.to.Retain(ctx, earlier, job.catalog.holder())
}

func snapshotGone(err error) bool {
	return client.Refused(err, client.NotExist) || client.Refused(err, client.InvalidSnapshot)
}

// asBase returns the reason for the backups of the catalog's bases.
func (c *catalog) asBase() reason {
	return reason{base: &backup.Claim{Cluster: c.Cluster, Scope: c.scope(), Holder: c.holder()}}
}

// holder identifies the pins of the catalog's bases.
func (c *catalog) holder() string { return "catalog\n" + c.Cluster + "\n" + c.scope() }

// releaseBases removes the pins that only the previous catalog needed.
func (job *clusterBackup) releaseBases(ctx context.Context, previous *catalog) {
	needed := make(map[string][]baseEntry)
	for _, v := range job.catalog.Volumes {
		needed[v.ID] = v.Bases
	}
	for _, v := range previous.Volumes {
		for _, base := range v.Bases {
			if !slices.ContainsFunc(needed[v.ID], func(b baseEntry) bool { return b.Time.Equal(base.Time) }) {
				job.to.Unretain(ctx, backup.Backup{ID: v.ID, Time: base.Time}, previous.holder())
			}
		}
	}
}
