package proxmox

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
)

// A volume that has snapshots keeps its path until they are purged, but a restore reuses the name at once.
// Such a volume is therefore freed in three steps:
//
//  1. A deferred deletion marks it. Without snapshots it goes to /RecycleBin, and that is all.
//  2. It moves to the subdirectory deletedDir.
//  3. A sweep deletes its snapshots. The cluster completes the deletion once the volume's clones have left
//     /RecycleBin, so those stay restorable.
//
// Every allocation and deletion sweeps, so a snapshot that was still in use is deleted later. A sweep
// touches only marked volumes, and so spares one that the operator has restored.
const (
	deletedDir = "deleted"
	sweepTime  = 15 * time.Second
)

func (s *Storage) free(ctx context.Context, r Request) (none Reply, err error) {
	v, f, err := s.find(ctx, r.Volume)
	if missing(err) {
		_, err = s.files(ctx, s.Dir) // in another cluster, that is missing too
		s.sweep(ctx)
		return none, err
	}
	if err != nil {
		return none, err
	}
	if f.Protection == client.Protected { // refuse before the disk is detached
		return none, fmt.Errorf("%s is protected, so it cannot be deleted: an administrator can end that with localsnap volume unprotect", v.path)
	}
	if err := s.checkNoClones(ctx, v, ""); err != nil {
		return none, err
	}
	if err := s.clear(ctx, v, anyPart); err != nil {
		return none, err
	}
	err = retry(ctx, vacateTime, occupied, func() error {
		return s.API.DeleteFile(ctx, client.DeleteFileRequest{User: s.User, File: v.path, ID: f.ID, Deferred: true})
	})
	if err != nil {
		return none, err
	}
	// The cluster gives a volume the same name in /RecycleBin.
	number, _, _ := strings.Cut(f.ID, "-")
	unique := v.name + "-" + number
	if err := s.moveAside(ctx, v, unique); err != nil {
		return none, err
	}
	if v.scratch() {
		if err := s.API.DeleteFile(ctx, client.DeleteFileRequest{User: s.User, File: path.Join(client.RecycleBin, unique)}); err != nil {
			return none, err
		}
	}
	s.sweep(ctx)
	return none, nil
}

// checkNoClones returns an error if a snapshot, or any snapshot for "", has clones that are not being deleted.
func (s *Storage) checkNoClones(ctx context.Context, v volume, snapshot string) error {
	clones, err := s.API.Children(ctx, client.ChildrenRequest{User: s.User, File: v.path, Name: snapshot})
	if guests := clones.GuestClones.Live; guests > 0 {
		return fmt.Errorf("other users have %s of %s through shares: an administrator can find them with localsnap clone list, and flatten or delete them",
			english.Plural(guests, "clone", ""), v.at(snapshot))
	}
	for _, clone := range clones.FileInfos {
		if !clone.Deleting {
			return fmt.Errorf("%s has the clone %s: delete that first, or run localsnap clone flatten on it", v.at(snapshot), clone.File)
		}
	}
	return err
}

// moveAside frees the name of a volume whose deletion is deferred.
func (s *Storage) moveAside(ctx context.Context, v volume, name string) error {
	dir := path.Join(s.Dir, deletedDir)
	_, err := s.file(ctx, v.path)
	if err == nil {
		err = s.mkdir(ctx, dir)
	}
	if err == nil {
		err = s.API.Rename(ctx, client.RenameRequest{User: s.User, File: v.path, Destination: path.Join(dir, name)})
	}
	if missing(err) { // the deletion is complete
		return nil
	}
	return err
}

// sweep deletes the snapshots of freed volumes. A failure does not concern the caller, and is only noted.
func (s *Storage) sweep(ctx context.Context) {
	ctx, cancel := withTimeout(ctx, sweepTime)
	defer cancel()
	files, err := s.files(ctx, path.Join(s.Dir, deletedDir))
	if err != nil && !missing(err) {
		fmt.Fprintf(s.Notes, "cannot list the deleted disks; the next allocation or deletion retries: %v\n", err)
	}
	for _, f := range files {
		if !f.Deleting || ctx.Err() != nil {
			continue
		}
		if err := s.deleteSnapshots(ctx, f.File); err != nil && !missing(err) {
			fmt.Fprintf(s.Notes, "%s still takes space; the next allocation or deletion retries: %v\n", f.File, err)
		}
	}
}

func (s *Storage) deleteSnapshots(ctx context.Context, file string) error {
	found, err := s.API.GetFileSnapshotInfo(ctx, client.SnapshotInfoRequest{User: s.User, File: file, Page: everything})
	for _, n := range found.Snapshots {
		if n.Status != client.SnapshotDeleting {
			err = cmp.Or(err, s.API.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: s.User, UUID: n.UUID, Deferred: true}))
		}
	}
	return err
}
