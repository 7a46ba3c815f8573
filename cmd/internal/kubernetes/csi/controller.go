package csi

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster/keyed"
	"github.com/localsnap/localsnap/internal/bytesize"
)

// controller implements the CSI Controller service.
type controller struct {
	csi.UnimplementedControllerServer
	driver   *Driver
	creating *keyed.Locks[string] // serializes CreateVolume by path, because a failed call deletes its clone
}

func (controller) ControllerGetCapabilities(context.Context, *csi.ControllerGetCapabilitiesRequest) (*csi.ControllerGetCapabilitiesResponse, error) {
	reply := new(csi.ControllerGetCapabilitiesResponse)
	for _, capability := range []csi.ControllerServiceCapability_RPC_Type{
		csi.ControllerServiceCapability_RPC_CREATE_DELETE_VOLUME,
		csi.ControllerServiceCapability_RPC_PUBLISH_UNPUBLISH_VOLUME,
		csi.ControllerServiceCapability_RPC_LIST_VOLUMES,
		csi.ControllerServiceCapability_RPC_CREATE_DELETE_SNAPSHOT,
		csi.ControllerServiceCapability_RPC_LIST_SNAPSHOTS,
		csi.ControllerServiceCapability_RPC_CLONE_VOLUME,
		csi.ControllerServiceCapability_RPC_EXPAND_VOLUME,
		csi.ControllerServiceCapability_RPC_MODIFY_VOLUME,
		csi.ControllerServiceCapability_RPC_GET_CAPACITY,
		csi.ControllerServiceCapability_RPC_GET_VOLUME_HEALTH,
	} {
		reply.Capabilities = append(reply.Capabilities, &csi.ControllerServiceCapability{
			Type: &csi.ControllerServiceCapability_Rpc{Rpc: &csi.ControllerServiceCapability_RPC{Type: capability}},
		})
	}
	return reply, nil
}

const gib = 1 << 30

// sizeOf returns the smallest volume size, in bytes, that is within a capacity range. Unless exact
// is set, it is whole GiB.
func sizeOf(r *csi.CapacityRange, exact bool) (uint64, error) {
	required, limit := r.GetRequiredBytes(), r.GetLimitBytes()
	if required < 0 || limit < 0 {
		return 0, refuse(codes.OutOfRange, "capacity_range must not be negative")
	}
	size := uint64(bytesize.Bytes(required).Volume(exact))
	switch {
	case limit == 0 || size <= uint64(limit):
		return size, nil
	case exact:
		return 0, refuse(codes.OutOfRange, fmt.Sprintf("capacity_range of %d to %d bytes contains no multiple of 4 KiB from 64 KiB", required, limit))
	}
	return 0, refuse(codes.OutOfRange, fmt.Sprintf("capacity_range of %d to %d bytes contains no multiple of 1 GiB", required, limit))
}

// checkCapabilities rejects missing or unsupported volume capabilities.
func checkCapabilities(migratable bool, wanted ...*csi.VolumeCapability) error {
	if len(wanted) == 0 || slices.Contains(wanted, nil) {
		return refuse(codes.InvalidArgument, "a volume capability is required")
	}
	for _, w := range wanted {
		if w.GetBlock() == nil && w.GetMount() == nil {
			return refuse(codes.InvalidArgument, "the volume capability must have the access type block or mount")
		}
		switch w.GetAccessMode().GetMode() {
		case csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER, csi.VolumeCapability_AccessMode_SINGLE_NODE_READER_ONLY,
			csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY:
		case csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER:
			if !migratable || w.GetBlock() == nil {
				return refuse(codes.InvalidArgument, `ReadWriteMany is only for the migration of virtual machines: it needs volumeMode Block, and a class with the parameter migratable: "true". To share files between pods, see docs/use/shared-files.md`)
			}
		default:
			return refuse(codes.InvalidArgument, fmt.Sprintf("unsupported access mode %v: a volume has either one writing node or any number of reading nodes", w.GetAccessMode().GetMode()))
		}
	}
	return nil
}

// volume returns the volume with the given ID. A deleted volume that remains for
// its snapshots or clones is not found.
func (c controller) volume(ctx context.Context, id string) (client.FileInfo, error) {
	found, err := c.file(ctx, id)
	if err == nil && found.Deleting {
		err = refuse(codes.NotFound, id+" is deleted, and remains only for its snapshots and clones")
	}
	return found, err
}

// file is like volume, but also returns a deleted volume that remains for its snapshots or clones.
func (c controller) file(ctx context.Context, id string) (client.FileInfo, error) {
	if !strings.HasPrefix(id, "/") {
		return client.FileInfo{}, refuse(codes.NotFound, fmt.Sprintf("volume %q not found: a volume ID is an absolute path", id))
	}
	found, err := c.driver.API.ListFile(ctx, client.ListFileRequest{User: c.driver.User, File: id})
	if err == nil && (len(found.FileInfos) != 1 || found.FileInfos[0].Type == client.Directory) {
		err = refuse(codes.NotFound, fmt.Sprintf("%q is not a volume", id))
	}
	if err != nil {
		return client.FileInfo{}, err
	}
	return found.FileInfos[0], nil
}

// DeleteVolume deletes a volume. If it has snapshots or unflattened clones, the cluster keeps it at its
// path until the last of them is gone.
func (c controller) DeleteVolume(ctx context.Context, r *csi.DeleteVolumeRequest) (*csi.DeleteVolumeResponse, error) {
	if r.VolumeId == "" {
		return nil, refuse(codes.InvalidArgument, "volume_id is required")
	}
	if !strings.HasPrefix(r.VolumeId, "/") { // cannot exist, which CSI counts as success
		return &csi.DeleteVolumeResponse{}, nil
	}
	err := c.driver.API.Remove(ctx, client.DeleteFileRequest{User: c.driver.User, File: r.VolumeId, Deferred: true})
	if err != nil && !client.Refused(err, client.NotExist) {
		return nil, err
	}
	return &csi.DeleteVolumeResponse{}, nil
}

func (c controller) ControllerExpandVolume(ctx context.Context, r *csi.ControllerExpandVolumeRequest) (*csi.ControllerExpandVolumeResponse, error) {
	if r.VolumeId == "" || r.CapacityRange == nil {
		return nil, refuse(codes.InvalidArgument, "volume_id and capacity_range are required")
	}
	found, err := c.volume(ctx, r.VolumeId)
	if err != nil {
		return nil, err
	}
	// The request lacks the parameters of the class, so the current size decides.
	size, err := sizeOf(r.CapacityRange, found.Usable()%gib != 0)
	if err != nil {
		return nil, err
	}
	if has := found.Usable(); has > size {
		size = has
	} else if err := c.driver.API.Extend(ctx, client.ExtendRequest{User: c.driver.User, File: r.VolumeId, Bytes: client.WithHeader(size, found.Encrypted)}); err != nil {
		err = c.sizeError(ctx, err, size-has)
		if client.Refused(err, client.InvalidStatus) { // being flattened; the resizer retries Aborted
			err = refuse(codes.Aborted, err.Error())
		}
		return nil, err
	}
	// Node expansion is harmless without a file system, so always request it.
	return &csi.ControllerExpandVolumeResponse{CapacityBytes: int64(size), NodeExpansionRequired: true}, nil
}

func (c controller) ValidateVolumeCapabilities(ctx context.Context, r *csi.ValidateVolumeCapabilitiesRequest) (*csi.ValidateVolumeCapabilitiesResponse, error) {
	if r.VolumeId == "" || len(r.VolumeCapabilities) == 0 {
		return nil, refuse(codes.InvalidArgument, "volume_id and volume_capabilities are required")
	}
	if _, err := c.volume(ctx, r.VolumeId); err != nil {
		return nil, err
	}
	if err := checkCapabilities(migratable(r.VolumeContext), r.VolumeCapabilities...); err != nil {
		return &csi.ValidateVolumeCapabilitiesResponse{Message: err.Error()}, nil
	}
	return &csi.ValidateVolumeCapabilitiesResponse{Confirmed: &csi.ValidateVolumeCapabilitiesResponse_Confirmed{VolumeCapabilities: r.VolumeCapabilities}}, nil
}

// ControllerPublishVolume checks that the volume and the node exist, and that no
// other node has a conflicting reservation. NodeStageVolume creates the reservation.
func (c controller) ControllerPublishVolume(ctx context.Context, r *csi.ControllerPublishVolumeRequest) (*csi.ControllerPublishVolumeResponse, error) {
	if r.VolumeId == "" || r.NodeId == "" {
		return nil, refuse(codes.InvalidArgument, "volume_id and node_id are required")
	}
	if err := checkCapabilities(migratable(r.VolumeContext), r.VolumeCapability); err != nil {
		return nil, err
	}
	d := c.driver
	if _, err := c.volume(ctx, r.VolumeId); err != nil {
		return nil, err
	}
	if _, err := d.API.ListFile(ctx, client.ListFileRequest{User: d.User, File: d.nodeDir(r.NodeId)}); err != nil {
		return nil, err
	}
	others, err := d.elsewhere(ctx, r.VolumeId, r.NodeId)
	if err != nil {
		return nil, err
	}
	if source, ok := migrationSource(others); ok && multiWriter(r.VolumeCapability) {
		return &csi.ControllerPublishVolumeResponse{PublishContext: map[string]string{keySource: source.UUID}}, nil
	}
	if len(others) == 2 && others[0].Peer == others[1].UUID {
		return nil, stillPaired(r.VolumeId, others[0], others[1])
	}
	for _, other := range others {
		if !(other.Readonly && readOnly(r.VolumeCapability)) {
			return nil, refuse(codes.FailedPrecondition, r.VolumeId+" is attached to "+other.Machine)
		}
	}
	return &csi.ControllerPublishVolumeResponse{}, nil
}

// ControllerUnpublishVolume deletes a node's reservations of a volume. That fences
// the node if it failed before it could unstage the volume.
func (c controller) ControllerUnpublishVolume(ctx context.Context, r *csi.ControllerUnpublishVolumeRequest) (*csi.ControllerUnpublishVolumeResponse, error) {
	if r.VolumeId == "" {
		return nil, refuse(codes.InvalidArgument, "volume_id is required")
	}
	d := c.driver
	reserved, err := d.API.GetReservations(ctx, client.ReservationsRequest{User: d.User, File: r.VolumeId, Page: client.Page{Limit: 1000}})
	if client.Refused(err, client.NotExist) || client.Refused(err, client.InvalidArgument) { // no such volume, so no reservation
		return &csi.ControllerUnpublishVolumeResponse{}, nil
	}
	if err != nil {
		return nil, err
	}
	ids, records, err := d.renames(ctx, r.VolumeId, r.NodeId)
	if err != nil {
		return nil, err
	}
	for _, held := range reserved.Reservations {
		onNode := r.NodeId == "" || slices.Contains(ids, held.Machine) // no node means all
		if onNode && held.Name == "" && held.Purpose == Purpose {      // skip disks from "localsnap attach"
			if err := d.API.DeleteReservation(ctx, client.DeleteReservationRequest{User: d.User, UUID: held.UUID}); err != nil {
				return nil, err
			}
		}
	}
	if err := d.endPermits(ctx, r.VolumeId, ids...); err != nil {
		return nil, err
	}
	return &csi.ControllerUnpublishVolumeResponse{}, d.deleteRecords(ctx, records)
}

// deletionPoll is the interval at which DeleteSnapshot checks whether the purge has finished.
const deletionPoll = 50 * time.Millisecond
