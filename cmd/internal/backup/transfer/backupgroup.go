package transfer

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
)

// maxMembers is the size of the largest group.
const maxMembers = 64

// groupKey identifies a group. Its name is empty for a volume that is in none.
type groupKey struct{ owner, name string }

func (v volumeEntry) group() groupKey { return groupKey{v.Owner, v.Group} }

// members returns the volumes of the group that a volume is in.
func (c *Cluster) members(ctx context.Context, volume string) ([]client.FileInfo, error) {
	found, err := get(ctx, c, c.API.GetGroups, client.GroupsRequest{User: c.User, File: volume, Page: client.Page{Limit: maxMembers}})
	return found.FileInfos, err
}

// inSets reports whether a volume is snapshotted together with a group.
func inSets(f client.FileInfo) bool {
	return f.Group != "" && f.Mark == "" && !f.Deleting && stateOf(f) != client.Standby
}

// attempt is the outcome of the backup of one volume.
type attempt struct {
	volume client.FileInfo
	made   backup.Backup
	err    error
}

// backUpHead takes a snapshot of a volume and backs it up. If the volume is in a group, it does that for
// all members, at one instant. The error is set if the caller cannot continue with other volumes.
func (c *Cluster) backUpHead(ctx context.Context, v client.FileInfo, to *backup.Repository, w *backup.Work) ([]attempt, error) {
	if !inSets(v) {
		made, err := c.backUpAlone(ctx, v, to, w)
		return []attempt{{v, made, err}}, nil
	}
	members, err := c.members(ctx, v.File)
	if err != nil {
		return []attempt{{volume: v, err: err}}, nil
	}
	members = slices.DeleteFunc(members, func(f client.FileInfo) bool { return !inSets(f) })
	taken, ids, err := c.snapshotGroup(ctx, v, members, to)
	if err != nil && c.checkPath(ctx, v) != nil { // only v is at fault, so the other members can still get a set
		return []attempt{{volume: v, err: err}}, nil
	}
	if err != nil {
		return c.backUpApart(ctx, members, fmt.Errorf("snapshot group %s: %w", v.Group, err), to, w)
	}
	var set []client.FileInfo
	for _, s := range taken {
		f := members[slices.IndexFunc(members, func(f client.FileInfo) bool { return f.File == s.File })]
		set = append(set, f)
	}

	var attempts []attempt
	comparing := c.comparingMembers(set)
	for i, s := range taken {
		a := attempt{volume: set[i]}
		a.made, a.err = comparing.backUpSnapshot(ctx, a.volume, s.Name, reason{own: true, set: ids}, to, w)
		if stopsAll(ctx, a.err) {
			c.discardSnapshots(ctx, taken[i:])
			return nil, a.err
		}
		attempts = append(attempts, a)
	}
	return attempts, nil
}

// backUpApart backs up the members of a group whose snapshot has failed, each at its own instant, so that
// one member cannot leave the others without backups. All attempts still count as failed.
func (c *Cluster) backUpApart(ctx context.Context, members []client.FileInfo, cause error, to *backup.Repository, w *backup.Work) ([]attempt, error) {
	var attempts []attempt
	for _, f := range members {
		made, err := c.backUpAlone(ctx, f, to, w)
		if stopsAll(ctx, err) {
			return nil, err
		}
		if err == nil {
			err = fmt.Errorf("it was backed up, but not at the same instant as the other members: %w", cause)
		}
		attempts = append(attempts, attempt{f, made, err})
	}
	return attempts, nil
}

// backUpAlone takes a snapshot of one volume and backs it up. For an image volume, it backs up the newest image.
func (c *Cluster) backUpAlone(ctx context.Context, v client.FileInfo, to *backup.Repository, w *backup.Work) (backup.Backup, error) {
	if err := to.CheckSize(v.FileLength); err != nil {
		return backup.Backup{}, err
	}
	if v.Image != nil {
		return c.backUpImage(ctx, v, to, w)
	}
	name, err := c.snapshot(ctx, v.File, to)
	if err != nil {
		return backup.Backup{}, err
	}
	return c.backUpSnapshot(ctx, v, name, reason{own: true}, to, w)
}

// snapshotGroup takes a set of v's group for a backup. It returns the snapshots and the IDs of their
// volumes, all of which are among members.
func (c *Cluster) snapshotGroup(ctx context.Context, v client.FileInfo, members []client.FileInfo, to *backup.Repository) (taken []client.Snapshot, ids []string, err error) {
	if len(members) == 0 {
		return nil, nil, errors.New("it has no volumes left")
	}
	var paths []string
	for _, f := range members {
		paths = append(paths, f.File)
	}
	_, err = c.snapshotWith(ctx, paths, to, func(ctx context.Context, name string) error {
		reply, err := c.API.SnapshotGroup(ctx, client.SnapshotGroupRequest{User: c.User, File: v.File, Name: name, MadeBy: client.ByBackup})
		taken = reply.Snapshots
		return err
	})
	for _, s := range taken {
		i := slices.Index(paths, s.File)
		if i < 0 {
			c.discardSnapshots(ctx, taken)
			return nil, nil, fmt.Errorf("%s has joined it or was renamed meanwhile: repeat the backup", s.File)
		}
		ids = append(ids, members[i].ID)
	}
	return taken, ids, err
}

// discardSnapshots deletes snapshots that will not be backed up, even if ctx is canceled. The next backup
// deletes those that remain.
func (c *Cluster) discardSnapshots(ctx context.Context, snapshots []client.Snapshot) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTime)
	defer cancel()
	for _, s := range snapshots {
		if err := send(ctx, c, c.API.DeleteSnapshot, client.DeleteSnapshotRequest{User: c.User, UUID: s.UUID, Held: true}); err != nil {
			c.Log.Warn("cannot clean up the backup's snapshot", "snapshot", s.File+"@"+s.Name, "err", err)
			return
		}
	}
}

// backUpWithGroup implements [Cluster.Backup] for a new snapshot.
func (c *Cluster) backUpWithGroup(ctx context.Context, v client.FileInfo, to *backup.Repository, w *backup.Work) (backup.Backup, error) {
	defer c.expect(ctx, v, to, w)()
	attempts, err := c.backUpHead(ctx, v, to, w)
	if err != nil {
		return backup.Backup{}, err
	}
	own := attemptOf(v, attempts)
	if own.err != nil {
		return own.made, own.err
	}
	for _, a := range attempts {
		if a.err != nil {
			err = errors.Join(err, fmt.Errorf("%s was backed up, but not %s of its group: %w", v.File, a.volume.File, a.err))
		}
	}
	return own.made, err
}

// expect announces the backup of a volume and its group to w, and returns the function that ends it.
func (c *Cluster) expect(ctx context.Context, v client.FileInfo, to *backup.Repository, w *backup.Work) (finish func()) {
	files := []client.FileInfo{v}
	if inSets(v) {
		members, _ := c.members(ctx, v.File) // the backup itself reports what is wrong
		files = append(members, v)
	}

	for _, f := range files {
		w.Expect(f.ID, c.estimate(ctx, f, to, w))
	}
	return func() {
		for _, f := range files {
			w.Finish(f.ID)
		}
	}
}

// attemptOf returns the attempt for v.
func attemptOf(v client.FileInfo, attempts []attempt) attempt {
	if i := slices.IndexFunc(attempts, func(a attempt) bool { return a.volume.ID == v.ID }); i >= 0 {
		return attempts[i]
	}
	return attempt{volume: v, err: fmt.Errorf("%s has left group %s meanwhile: repeat the backup", v.File, v.Group)}
}
