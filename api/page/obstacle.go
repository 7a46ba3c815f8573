package page

import (
	"context"
	"slices"

	"github.com/localsnap/localsnap/api/client"
)

// An obstacleFinder returns the reason why the cluster would reject an action on a volume, or "" if it finds none.
// The form then shows that reason instead of its button. Finders cover the common reasons. The API checks all.
type obstacleFinder func(v *visitor, ctx context.Context, volume client.FileInfo) (string, error)

// prepare sets the obstacle of a volume's form.
func (find obstacleFinder) prepare(ctx context.Context, v *visitor, form *actionView) (err error) {
	if form.Obstacle == "" {
		form.Obstacle, err = find.at(ctx, v, form.File)
	}
	return err
}

// at returns the obstacle of the volume at a path.
func (find obstacleFinder) at(ctx context.Context, v *visitor, file string) (string, error) {
	volume, err := v.volume(ctx, file)
	if err != nil {
		return "", err
	}
	return find(v, ctx, volume)
}

var (
	ifFlattening obstacleFinder = (*visitor).flatteningObstacle
	ifInUse      obstacleFinder = (*visitor).useObstacle
	ifDataLost   obstacleFinder = (*visitor).lossObstacle
	ifPathTaken  obstacleFinder = (*visitor).restoreObstacle
)

func (*visitor) flatteningObstacle(_ context.Context, volume client.FileInfo) (string, error) {
	if volume.Status == client.Flattening {
		return "the volume is being flattened", nil
	}
	return "", nil
}

func (*visitor) lossObstacle(_ context.Context, volume client.FileInfo) (string, error) {
	if volume.DataLost {
		return "part of the volume was lost with a drive", nil
	}
	return "", nil
}

// useObstacle finds a protection, a flatten, or a client or disk that uses the volume itself, and not just one of its snapshots.
func (v *visitor) useObstacle(ctx context.Context, volume client.FileInfo) (string, error) {
	if volume.Protection == client.Protected {
		return "the volume is protected", nil
	}
	if volume.Status == client.Flattening {
		return v.flatteningObstacle(ctx, volume)
	}
	open, err := v.api.GetAttachments(ctx, client.VolumeAttachmentsRequest{User: v.user(), File: volume.File})
	if err != nil {
		return "", err
	}
	reserved, err := v.api.GetReservations(ctx, client.ReservationsRequest{User: v.user(), File: volume.File, Page: client.Page{Limit: pageRows}})
	hasClient := slices.ContainsFunc(open.Attachments, func(a client.Attachment) bool { return a.Snapshot == "" })
	hasDisk := slices.ContainsFunc(reserved.Reservations, func(r client.Reservation) bool { return r.Name == "" })
	if hasClient || hasDisk {
		return "the volume is attached, and must be detached first", nil
	}
	return "", err
}

// restoreObstacle finds a volume that has taken the path of a deleted one.
func (v *visitor) restoreObstacle(ctx context.Context, deleted client.FileInfo) (string, error) {
	if deleted.DeletedFrom == "" {
		return "", nil
	}
	_, err := v.volume(ctx, deleted.DeletedFrom)
	switch {
	case err == nil:
		return deleted.DeletedFrom + " exists again, and must be renamed or deleted first", nil
	case client.IsFinalRefusal(err):
		return "", nil
	}
	return "", err
}

// moveObstacle finds a state, a client or a clone that keeps the volume in its pool.
func (v *visitor) moveObstacle(ctx context.Context, volume client.FileInfo) (string, error) {
	switch {
	case volume.Status == client.Flattening:
		return v.flatteningObstacle(ctx, volume)
	case volume.Restored != nil && volume.Restored.State == client.Standby:
		return "a standby volume can move only after a failover", nil
	case volume.Mark != "":
		return "the volume is incomplete", nil
	}
	open, err := v.api.GetAttachments(ctx, client.VolumeAttachmentsRequest{User: v.user(), File: volume.File})
	if err != nil {
		return "", err
	}
	if slices.ContainsFunc(open.Attachments, func(a client.Attachment) bool { return a.Reservation == "" && !a.Readonly }) {
		return "an NBD client has the volume open for writing, and cannot pause: close it, or use localsnap attach instead", nil
	}
	clones, err := v.api.Children(ctx, client.ChildrenRequest{User: v.user(), File: volume.File})
	if clones.TotalCount+len(clones.Deleted) > 0 {
		return "the volume has clones that must be flattened, moved or permanently deleted first", nil
	}
	return "", err
}

// deletionObstacle is like an obstacleFinder for the deletion of a volume or snapshot. It leaves the clones to previewDeletion.
func (v *visitor) deletionObstacle(ctx context.Context, t target) (string, error) {
	switch {
	case t.held:
		return "a backup or another program holds it", nil
	case t.Name != "", inTrash(t.File):
		return "", nil
	}
	if inUse, err := ifInUse.at(ctx, v, t.File); inUse != "" || err != nil {
		return inUse, err
	}

	found, err := v.api.GetFileSnapshotInfo(ctx, client.SnapshotInfoRequest{User: v.user(), File: t.File, Page: client.Page{Limit: pageRows}})
	if err != nil {
		return "", err
	}
	if slices.ContainsFunc(found.Snapshots, func(s client.Snapshot) bool { return s.Status != client.SnapshotDeleting }) {
		return "it has snapshots that must be deleted first", nil
	}
	return "", nil
}
