package csi

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"github.com/google/uuid"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/sleep"
)

func (c controller) CreateSnapshot(ctx context.Context, r *csi.CreateSnapshotRequest) (*csi.CreateSnapshotResponse, error) {
	if r.Name == "" || r.SourceVolumeId == "" {
		return nil, refuse(codes.InvalidArgument, "name and source_volume_id are required")
	}
	if err := checkSnapshotName(r.Name); err != nil {
		return nil, err
	}
	d := c.driver
	id := r.SourceVolumeId + "@" + r.Name
	found, err := c.snapshot(ctx, id)
	if codeOf(err) == codes.NotFound {
		if _, err := c.volume(ctx, r.SourceVolumeId); err != nil {
			return nil, err
		}
		if err = c.checkUnique(ctx, r.Name); err == nil {
			err = c.quotaError(ctx, d.frozen(ctx, r.SourceVolumeId, func() error {
				_, err := d.API.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: d.User, File: r.SourceVolumeId, Name: r.Name})
				return adviseOnSnapshots(acceptRepeat(err)) // a late attempt of an earlier call may have arrived since the lookup
			}), 0)
		}
		if err == nil {
			found, err = c.snapshot(ctx, id)
		}
		if err != nil {
			return nil, err
		}
	} else if err != nil {
		return nil, err
	}
	return &csi.CreateSnapshotResponse{Snapshot: render(found)}, nil
}

func checkSnapshotName(name string) error {
	if strings.ContainsAny(name, "/@") || groupOf(name) != "" {
		return refuse(codes.InvalidArgument, fmt.Sprintf(`invalid snapshot name %q: it must not contain "/" or "@", or start with %q`, name, groupPrefix))
	}
	return nil
}

func render(s client.Snapshot) *csi.Snapshot {
	return &csi.Snapshot{
		SnapshotId: s.File + "@" + s.Name, SourceVolumeId: s.File, SizeBytes: int64(s.Usable()), GroupSnapshotId: groupOf(s.Name),
		CreationTime: timestamppb.New(time.UnixMicro(int64(s.Time))), ReadyToUse: s.Status == client.SnapshotDone,
	}
}

// snapshot returns the snapshot with the given ID.
func (c controller) snapshot(ctx context.Context, id string) (client.Snapshot, error) {
	missing := refuse(codes.NotFound, fmt.Sprintf("snapshot %q not found", id))
	file, name := chunk.SplitSnapshot(id)
	if name == "" || !strings.HasPrefix(file, "/") {
		return client.Snapshot{}, missing
	}
	found, err := c.driver.API.GetFileSnapshotInfo(ctx, client.SnapshotInfoRequest{User: c.driver.User, File: file, Name: name})
	if err == nil && len(found.Snapshots) != 1 {
		err = missing
	}
	if err != nil {
		return client.Snapshot{}, err
	}
	return found.Snapshots[0], nil
}

// checkUnique rejects a snapshot name that one of the driver's volumes uses, other than own.
// CSI requires unique names, whereas localsnap scopes them to a volume. Kubernetes
// ends its names with a UUID, so only other names need the scan of all snapshots.
func (c controller) checkUnique(ctx context.Context, name string, own ...string) error {
	if uuid.Validate(name[max(0, len(name)-len(uuid.Nil.String())):]) == nil {
		return nil
	}
	d := c.driver
	for s, err := range client.All(func(p client.Page) ([]client.Snapshot, error) {
		found, err := d.API.GetFileSnapshotInfo(ctx, client.SnapshotInfoRequest{User: d.User, Page: p})
		return found.Snapshots, err
	}) {
		if err != nil {
			return err
		}
		if s.Name == name && path.Dir(s.File) == d.Dir && !slices.Contains(own, s.File) {
			return refuse(codes.AlreadyExists, s.File+" already has a snapshot named "+name)
		}
	}
	return nil
}

func (c controller) DeleteSnapshot(ctx context.Context, r *csi.DeleteSnapshotRequest) (*csi.DeleteSnapshotResponse, error) {
	if r.SnapshotId == "" {
		return nil, refuse(codes.InvalidArgument, "snapshot_id is required")
	}
	if _, name := chunk.SplitSnapshot(r.SnapshotId); groupOf(name) != "" {
		return nil, refuse(codes.InvalidArgument, r.SnapshotId+" is part of a group snapshot: delete the group")
	}
	return &csi.DeleteSnapshotResponse{}, c.deleteSnapshot(ctx, r.SnapshotId)
}

// deleteSnapshot deletes a snapshot, if it exists, and waits until no list shows it.
//
// The deletion is always deferred, so the cluster keeps the data for the snapshot's unflattened clones. Any other
// deletion would be refused for a live clone, and would destroy the clones in the recycle bin.
func (c controller) deleteSnapshot(ctx context.Context, id string) error {
	found, err := c.snapshot(ctx, id)
	if codeOf(err) == codes.NotFound {
		return nil
	}
	if err != nil {
		return err
	}
	// If the snapshot is shared or is an image, the cluster would let a deferred deletion override the hold of a backup.
	if len(found.Holds) > 0 {
		return refuse(codes.FailedPrecondition, fmt.Sprintf("snapshot %s is held for %s: its deletion succeeds once the hold has ended", id, found.Holds[0].Owner))
	}

	d := c.driver
	err = d.API.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: d.User, File: found.File, Name: found.Name, Deferred: true})
	if err == nil {
		err = sleep.Poll(ctx, deletionPoll, func() (bool, error) {
			_, err := c.snapshot(ctx, id)
			return false, err
		})
	}
	if codeOf(err) != codes.NotFound {
		return err
	}
	return nil
}
