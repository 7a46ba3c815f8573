package csi

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// groupPrefix starts the ID of a group snapshot. That ID is also the name of each of its snapshots.
const groupPrefix = "csi-group-"

// groupOf returns the ID of the group that a snapshot name belongs to, or "".
func groupOf(name string) string {
	if strings.HasPrefix(name, groupPrefix) {
		return name
	}
	return ""
}

// groups implements the CSI GroupController service.
type groups struct {
	csi.UnimplementedGroupControllerServer
	controller controller
}

func (groups) GroupControllerGetCapabilities(context.Context, *csi.GroupControllerGetCapabilitiesRequest) (*csi.GroupControllerGetCapabilitiesResponse, error) {
	return &csi.GroupControllerGetCapabilitiesResponse{Capabilities: []*csi.GroupControllerServiceCapability{{
		Type: &csi.GroupControllerServiceCapability_Rpc{Rpc: &csi.GroupControllerServiceCapability_RPC{
			Type: csi.GroupControllerServiceCapability_RPC_CREATE_DELETE_GET_VOLUME_GROUP_SNAPSHOT,
		}},
	}}}, nil
}

// CreateVolumeGroupSnapshot snapshots several volumes at one point in time.
func (g groups) CreateVolumeGroupSnapshot(ctx context.Context, r *csi.CreateVolumeGroupSnapshotRequest) (*csi.CreateVolumeGroupSnapshotResponse, error) {
	if r.Name == "" || len(r.SourceVolumeIds) == 0 {
		return nil, refuse(codes.InvalidArgument, "name and source_volume_ids are required")
	}
	if err := checkSnapshotName(r.Name); err != nil {
		return nil, err
	}
	c, d, id := g.controller, g.controller.driver, groupPrefix+r.Name
	request := client.CreateSnapshotsRequest{User: d.User}
	for _, volume := range r.SourceVolumeIds {
		if _, err := c.volume(ctx, volume); err != nil {
			return nil, err
		}
		request.Snapshot = append(request.Snapshot, volume+"@"+id)
	}
	if err := c.checkUnique(ctx, id, r.SourceVolumeIds...); err != nil {
		return nil, err
	}
	created, err := d.API.CreateSnapshots(ctx, request)
	if client.IsRepeat(err) { // see acceptRepeat
		created.Snapshots, err = c.snapshots(ctx, request.Snapshot)
	}
	if err != nil {
		return nil, c.quotaError(ctx, adviseOnSnapshots(err), 0)
	}
	return &csi.CreateVolumeGroupSnapshotResponse{GroupSnapshot: renderGroup(id, created.Snapshots)}, nil
}

// renderGroup describes a group, which has at least one snapshot.
func renderGroup(id string, snapshots []client.Snapshot) *csi.VolumeGroupSnapshot {
	group := &csi.VolumeGroupSnapshot{GroupSnapshotId: id}
	for _, s := range snapshots {
		group.Snapshots = append(group.Snapshots, render(s))
	}
	group.CreationTime = group.Snapshots[0].CreationTime
	group.ReadyToUse = !slices.ContainsFunc(group.Snapshots, func(s *csi.Snapshot) bool { return !s.ReadyToUse })
	return group
}

// snapshots returns the snapshots with the given IDs.
func (c controller) snapshots(ctx context.Context, ids []string) (found []client.Snapshot, err error) {
	found = make([]client.Snapshot, len(ids))
	for i, id := range ids {
		if found[i], err = c.snapshot(ctx, id); err != nil {
			return nil, err
		}
	}
	return found, nil
}

// checkMembers rejects a list of snapshot IDs that is not part of the group.
func checkMembers(group string, snapshots []string) error {
	if len(snapshots) == 0 {
		return refuse(codes.InvalidArgument, "snapshot_ids are required")
	}
	for _, id := range snapshots {
		if _, name := chunk.SplitSnapshot(id); name != group {
			return refuse(codes.InvalidArgument, fmt.Sprintf("snapshot %q is not in the group %q", id, group))
		}
	}
	return nil
}

func (g groups) GetVolumeGroupSnapshot(ctx context.Context, r *csi.GetVolumeGroupSnapshotRequest) (*csi.GetVolumeGroupSnapshotResponse, error) {
	if r.GroupSnapshotId == "" {
		return nil, refuse(codes.InvalidArgument, "group_snapshot_id is required")
	}
	if groupOf(r.GroupSnapshotId) == "" {
		return nil, refuse(codes.NotFound, fmt.Sprintf("group snapshot %q not found", r.GroupSnapshotId))
	}
	if err := checkMembers(r.GroupSnapshotId, r.SnapshotIds); err != nil {
		return nil, err
	}
	snapshots, err := g.controller.snapshots(ctx, r.SnapshotIds)
	if err != nil {
		return nil, err
	}
	return &csi.GetVolumeGroupSnapshotResponse{GroupSnapshot: renderGroup(r.GroupSnapshotId, snapshots)}, nil
}

func (g groups) DeleteVolumeGroupSnapshot(ctx context.Context, r *csi.DeleteVolumeGroupSnapshotRequest) (*csi.DeleteVolumeGroupSnapshotResponse, error) {
	if r.GroupSnapshotId == "" {
		return nil, refuse(codes.InvalidArgument, "group_snapshot_id is required")
	}
	if groupOf(r.GroupSnapshotId) == "" { // cannot exist, which CSI counts as success
		return &csi.DeleteVolumeGroupSnapshotResponse{}, nil
	}
	if err := checkMembers(r.GroupSnapshotId, r.SnapshotIds); err != nil {
		return nil, err
	}
	for _, id := range r.SnapshotIds {
		if err := g.controller.deleteSnapshot(ctx, id); err != nil {
			return nil, err
		}
	}
	return &csi.DeleteVolumeGroupSnapshotResponse{}, nil
}
