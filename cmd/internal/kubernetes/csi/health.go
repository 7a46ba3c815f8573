package csi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk"
)

// pool returns the pool with the given name, or the default pool for an empty name.
func (c controller) pool(ctx context.Context, name string) (client.Pool, error) {
	found, err := c.driver.API.ListPools(ctx, client.ListPoolsRequest{})
	if err != nil {
		return client.Pool{}, err
	}
	name = cmp.Or(name, "default")
	i := slices.IndexFunc(found.Pools, func(p client.Pool) bool { return p.Name == name })
	if i < 0 {
		return client.Pool{}, refuse(codes.NotFound, fmt.Sprintf("pool %q not found", name))
	}
	return found.Pools[i], nil
}

// GetCapacity returns the bytes that can still be written to the pool of a storage class.
func (c controller) GetCapacity(ctx context.Context, r *csi.GetCapacityRequest) (*csi.GetCapacityResponse, error) {
	class, err := parseParameters(r.Parameters)
	if err != nil {
		return nil, err
	}
	pool, err := c.pool(ctx, class.pool)
	if err != nil && codeOf(err) != codes.NotFound { // a missing pool has no capacity
		return nil, err
	}
	return &csi.GetCapacityResponse{AvailableCapacity: int64(pool.Free)}, nil
}

// report returns the health of a volume that has one problem.
func report(volume string, status csi.VolumeHealthErrorType, reason, message string) *csi.VolumeHealth {
	return &csi.VolumeHealth{
		VolumeId:       volume,
		HealthStatuses: []*csi.VolumeHealth_VolumeHealthEntry{{Status: status, Reason: reason, Message: message}},
	}
}

// ControllerGetVolumeHealth reports the health of a volume's pool, because every volume is spread
// over the pool's disks.
func (c controller) ControllerGetVolumeHealth(ctx context.Context, r *csi.ControllerGetVolumeHealthRequest) (*csi.ControllerGetVolumeHealthResponse, error) {
	if r.VolumeId == "" {
		return nil, refuse(codes.InvalidArgument, "volume_id is required")
	}
	volume, err := c.volume(ctx, r.VolumeId)
	if err != nil {
		return nil, err
	}
	pool, err := c.pool(ctx, volume.Poolset)
	if err != nil {
		return nil, err
	}
	health := &csi.VolumeHealth{VolumeId: r.VolumeId}
	message := fmt.Sprintf("pool %s is %s: run localsnap doctor", pool.Name, pool.Health)
	switch pool.Health {
	case client.PoolDegraded:
		health = report(r.VolumeId, csi.VolumeHealthErrorType_DEGRADED, "ReplicasMissing", message)
	case client.PoolFull:
		health = report(r.VolumeId, csi.VolumeHealthErrorType_DEGRADED, "PoolFull", message)
	case client.PoolUnavailable:
		health = report(r.VolumeId, csi.VolumeHealthErrorType_INACCESSIBLE, "PoolUnavailable", message)
	}
	return &csi.ControllerGetVolumeHealthResponse{VolumeHealth: health}, nil
}

// NodeGetVolumeHealth reports whether the volume's disk on this node can do I/O.
func (n node) NodeGetVolumeHealth(ctx context.Context, r *csi.NodeGetVolumeHealthRequest) (*csi.NodeGetVolumeHealthResponse, error) {
	if r.VolumeId == "" {
		return nil, refuse(codes.InvalidArgument, "volume_id is required")
	}
	health := &csi.VolumeHealth{VolumeId: r.VolumeId}
	switch staged, err := n.working(ctx, disk.NameOf(r.VolumeId)); {
	case errors.Is(err, disk.ErrNotAttached):
		return nil, refuse(codes.NotFound, err.Error())
	case stale(err):
		health = report(r.VolumeId, csi.VolumeHealthErrorType_INACCESSIBLE, "DiskFailed", err.Error())
	case err != nil:
		return nil, err
	case !staged.Lost.IsZero():
		health = report(r.VolumeId, csi.VolumeHealthErrorType_INACCESSIBLE, "Disconnected", "I/O is waiting: the disk could not reconnect at "+staged.Lost.Format(time.RFC3339))
	}
	return &csi.NodeGetVolumeHealthResponse{VolumeHealth: health}, nil
}
