package csi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster/keyed"
	"github.com/localsnap/localsnap/cmd/internal/disk"
)

// Purpose marks the driver's reservations. Fencing a node matches the
// stored value, so it must not change.
const Purpose = "a pod"

// node implements the CSI Node service.
type node struct {
	csi.UnimplementedNodeServer
	driver   *Driver
	changing *keyed.Locks[string] // serializes calls by volume, because a failed call detaches its disk
	stopping <-chan struct{}      // closed when the driver begins to stop
}

func (node) NodeGetCapabilities(context.Context, *csi.NodeGetCapabilitiesRequest) (*csi.NodeGetCapabilitiesResponse, error) {
	reply := new(csi.NodeGetCapabilitiesResponse)
	for _, capability := range []csi.NodeServiceCapability_RPC_Type{
		csi.NodeServiceCapability_RPC_STAGE_UNSTAGE_VOLUME,
		csi.NodeServiceCapability_RPC_EXPAND_VOLUME,
		csi.NodeServiceCapability_RPC_GET_VOLUME_STATS,
		csi.NodeServiceCapability_RPC_GET_VOLUME_HEALTH,
	} {
		reply.Capabilities = append(reply.Capabilities, &csi.NodeServiceCapability{
			Type: &csi.NodeServiceCapability_Rpc{Rpc: &csi.NodeServiceCapability_RPC{Type: capability}},
		})
	}
	return reply, nil
}

// nodeDir returns the cluster directory whose existence shows the controller
// that a node ID is valid.
func (d *Driver) nodeDir(node string) string { return path.Join(d.nodes(), node) }

func (d *Driver) nodes() string { return path.Join(d.Dir, ".nodes") }

// NodeGetInfo returns the node ID and creates the node's directory. The kubelet
// calls it during registration.
func (n node) NodeGetInfo(ctx context.Context, _ *csi.NodeGetInfoRequest) (*csi.NodeGetInfoResponse, error) {
	d := n.driver
	if err := d.createDirs(ctx, d.Dir, d.nodes(), d.nodeDir(d.Node)); err != nil {
		return nil, err
	}
	if err := d.recordRenames(ctx); err != nil {
		return nil, err
	}
	return &csi.NodeGetInfoResponse{NodeId: d.Node}, nil
}

// createDirs creates the cluster directories that do not exist.
func (d *Driver) createDirs(ctx context.Context, dirs ...string) error {
	for _, dir := range dirs {
		if err := d.API.CreateDir(ctx, client.CreateDirRequest{User: d.User, File: dir}); err != nil {
			return err
		}
	}
	return nil
}

func readOnly(c *csi.VolumeCapability) bool {
	return c.GetAccessMode().GetMode() != csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER && !multiWriter(c)
}

// NodeStageVolume attaches a volume. For the mount access type, it also formats
// the volume if it is empty, and mounts it at the staging path.
func (n node) NodeStageVolume(ctx context.Context, r *csi.NodeStageVolumeRequest) (*csi.NodeStageVolumeResponse, error) {
	if r.VolumeId == "" || r.StagingTargetPath == "" {
		return nil, refuse(codes.InvalidArgument, "volume_id and staging_target_path are required")
	}
	if err := checkCapabilities(migratable(r.VolumeContext), r.VolumeCapability); err != nil {
		return nil, err
	}
	unlock, err := n.changing.Lock(ctx, r.VolumeId)
	if err != nil {
		return nil, err
	}
	defer unlock()
	ctx, cancel := n.outlast(ctx)
	defer cancel()
	if err := n.stage(ctx, r); err != nil {
		return nil, err
	}
	return &csi.NodeStageVolumeResponse{}, nil
}

// stageTimeout bounds the staging of a volume, which includes mkfs.
const stageTimeout = time.Hour

// outlast returns a context that continues after a call has ended, unless the driver is stopping.
// The kubelet ends a call after two minutes and retries it. A slower mkfs would start over each time.
func (n node) outlast(call context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(call), stageTimeout)
	go func() {
		select {
		case <-n.stopping:
			context.AfterFunc(call, cancel)
		case <-ctx.Done():
		}
	}()
	return ctx, cancel
}

// A stageRequest is the request of NodeStageVolume or NodePublishVolume.
type stageRequest interface {
	GetVolumeId() string
	GetStagingTargetPath() string
	GetVolumeCapability() *csi.VolumeCapability
	GetVolumeContext() map[string]string
	GetPublishContext() map[string]string
	GetSecrets() map[string]string
}

// stage attaches a volume and, unless it is used as a block device, mounts it at
// the staging path. It replaces a stale disk that is no longer in use.
func (n node) stage(ctx context.Context, r stageRequest) error {
	volume, dir, use := r.GetVolumeId(), r.GetStagingTargetPath(), r.GetVolumeCapability()
	d, name, mount := n.driver, disk.NameOf(volume), use.GetMount()
	wish := disk.Wish{Volume: volume, ReadOnly: readOnly(use), Purpose: Purpose, Fuse: d.Fuse, MkfsOptions: r.GetVolumeContext()[keyMkfs]}
	wish.Key = r.GetSecrets()[secretKey]
	if wish.Key == "" && r.GetVolumeContext()[keyEncrypted] == "true" {
		return fmt.Errorf("%s %w: the class must name a Secret with the entry %q as its node-stage and node-publish secret", volume, disk.ErrNoKey, secretKey)
	}
	if mount != nil && !wish.ReadOnly {
		wish.FileSystem = cmp.Or(mount.FsType, "ext4")
		if err := disk.CheckFileSystem(wish.FileSystem); err != nil {
			return refuse(codes.InvalidArgument, err.Error())
		}
	}
	if multiWriter(use) {
		source, err := d.pairingSource(ctx, volume, r.GetPublishContext()[keySource])
		if err != nil {
			return err
		}
		wish.PairWith = source
	}
	before, err := n.working(ctx, name)
	if stale(err) {
		if failed := n.detach(ctx, name); failed != nil {
			return fmt.Errorf("%w; the old disk cannot be detached yet: %w", err, failed)
		}
	} else if err != nil && !errors.Is(err, disk.ErrNotAttached) {
		return err
	}
	if wish.ReadOnly && mount != nil && r.GetVolumeContext()[keyReplay] == "true" {
		err = n.mountReplayed(ctx, wish, dir, mount.MountFlags)
	} else if _, err = d.Disks.Attach(ctx, wish); err == nil && mount != nil {
		err = d.Disks.Mount(ctx, name, dir, mount.MountFlags...)
	}
	if err != nil {
		// The kubelet does not unstage after a failure, so remove the disk here,
		// unless it was usable before this call.
		if usable := before.Device != "" && (mount == nil || before.At != ""); !usable {
			if failed := n.detach(context.WithoutCancel(ctx), name); failed != nil {
				return refuse(codes.Unavailable, fmt.Sprintf("%v; detach: %v", err, failed)) // not final, so the kubelet unstages
			}
		}
		return d.explainOccupied(ctx, volume, err)
	}
	if multiWriter(use) {
		if err := d.endPermits(ctx, volume, d.Node); err != nil {
			return refuse(codes.Unavailable, err.Error()) // not final, because the disk is attached
		}
	}
	// A clone can be larger than its file system. The volume is usable at the old size, too.
	if err := d.Disks.Grow(ctx, name); err != nil {
		d.Log.Warn("cannot grow the file system; it keeps its size", "volume", volume, "err", err)
	}
	return nil
}

// mountReplayed attaches and mounts a read-only clone. If its source was mounted,
// the kernel mounts it only after a journal replay, which needs one writable mount.
// The writable reservation fails while another node has the volume, and the kubelet
// then retries.
func (n node) mountReplayed(ctx context.Context, readOnly disk.Wish, dir string, options []string) error {
	disks, name := n.driver.Disks, disk.NameOf(readOnly.Volume)
	mount := func(w disk.Wish) error {
		if _, err := disks.Attach(ctx, w); err != nil {
			return err
		}
		return disks.Mount(ctx, name, dir, options...)
	}
	// A writable disk is left over from an interrupted replay.
	if before, err := disks.Disk(name); err != nil || before.ReadOnly {
		if err := mount(readOnly); !errors.Is(err, disk.ErrMountFailed) {
			return err
		}
		if err := n.detach(ctx, name); err != nil {
			return err
		}
	}
	writable := readOnly
	writable.ReadOnly = false
	if err := mount(writable); err != nil {
		return fmt.Errorf("replay the journal of %s: %w", readOnly.Volume, err)
	}
	if err := n.detach(ctx, name); err != nil {
		return err
	}
	return mount(readOnly)
}

// detach detaches a disk, if there is one. An unused disk that cannot be flushed
// is detached by force, or its volume could never leave this node.
func (n node) detach(ctx context.Context, name string) error {
	err := n.driver.Disks.Detach(ctx, name, false)
	if errors.Is(err, disk.ErrFailed) {
		n.driver.Log.Warn("detaching a failed disk; unwritten data is lost", "disk", name, "err", err)
		err = n.driver.Disks.Detach(ctx, name, true)
	}
	if errors.Is(err, disk.ErrNotAttached) {
		return nil
	}
	return err
}

// working returns a disk if it has a working device and still holds its reservation.
func (n node) working(ctx context.Context, name string) (disk.Disk, error) {
	if err := n.driver.Disks.Check(ctx, name); err != nil {
		return disk.Disk{}, err
	}
	return n.driver.Disks.Disk(name)
}

// stale reports whether err means that a disk can only be detached. Its caches
// may hold data that another node has overwritten since.
func stale(err error) bool {
	return errors.Is(err, disk.ErrReplaced) || errors.Is(err, disk.ErrFailed)
}

// NodeUnstageVolume unmounts and detaches a volume.
func (n node) NodeUnstageVolume(ctx context.Context, r *csi.NodeUnstageVolumeRequest) (*csi.NodeUnstageVolumeResponse, error) {
	if r.VolumeId == "" || r.StagingTargetPath == "" {
		return nil, refuse(codes.InvalidArgument, "volume_id and staging_target_path are required")
	}
	unlock, err := n.changing.Lock(ctx, r.VolumeId)
	if err != nil {
		return nil, err
	}
	defer unlock()
	if err := n.driver.permitReturn(ctx, r.VolumeId); err != nil {
		n.driver.Log.Warn("cannot record the migration, so a migration back to this node may need a second attempt", "volume", r.VolumeId, "err", err)
	}
	if err := n.detach(ctx, disk.NameOf(r.VolumeId)); err != nil {
		return nil, err
	}
	return &csi.NodeUnstageVolumeResponse{}, nil
}

// NodePublishVolume bind-mounts a staged volume at a pod's target path.
func (n node) NodePublishVolume(ctx context.Context, r *csi.NodePublishVolumeRequest) (*csi.NodePublishVolumeResponse, error) {
	if r.VolumeId == "" || r.TargetPath == "" {
		return nil, refuse(codes.InvalidArgument, "volume_id and target_path are required")
	}
	if err := checkCapabilities(migratable(r.VolumeContext), r.VolumeCapability); err != nil {
		return nil, err
	}
	if r.StagingTargetPath == "" {
		return nil, refuse(codes.FailedPrecondition, "staging_target_path is required")
	}
	unlock, err := n.changing.Lock(ctx, r.VolumeId)
	if err != nil {
		return nil, err
	}
	defer unlock()
	d, name := n.driver, disk.NameOf(r.VolumeId)
	staged, err := n.working(ctx, name)
	// The kubelet does not stage a volume again while any pod on the node needs it.
	// If the disk was lost meanwhile, only this call can replace it.
	if stale(err) || errors.Is(err, disk.ErrNotAttached) {
		if err = n.stage(ctx, r); err == nil {
			staged, err = d.Disks.Disk(name)
		}
	}
	if err != nil {
		return nil, err
	}
	source, readOnly := staged.Mount, r.Readonly || staged.ReadOnly || readOnly(r.VolumeCapability)
	if r.VolumeCapability.GetBlock() != nil {
		source = staged.Device
		if readOnly { // a read-only mount of a device node does not stop writes
			if source, err = d.Disks.ReadOnlyDevice(ctx, name); err != nil {
				return nil, err
			}
		}
	}
	if source == "" {
		return nil, refuse(codes.FailedPrecondition, r.VolumeId+" is not staged with this access type")
	}
	return &csi.NodePublishVolumeResponse{}, d.Mounts.Bind(source, r.TargetPath, readOnly)
}

// staged returns the disk of a volume, or a NotFound error.
func (n node) staged(volume string) (disk.Disk, error) {
	staged, err := n.driver.Disks.Disk(disk.NameOf(volume))
	if errors.Is(err, disk.ErrNotAttached) {
		err = refuse(codes.NotFound, err.Error())
	}
	return staged, err
}

func (n node) NodeUnpublishVolume(_ context.Context, r *csi.NodeUnpublishVolumeRequest) (*csi.NodeUnpublishVolumeResponse, error) {
	if r.VolumeId == "" || r.TargetPath == "" {
		return nil, refuse(codes.InvalidArgument, "volume_id and target_path are required")
	}
	return &csi.NodeUnpublishVolumeResponse{}, n.driver.Mounts.Unbind(r.TargetPath)
}

// stagedAt is like staged, and also requires that path exists.
func (n node) stagedAt(volume, path string) (disk.Disk, error) {
	if volume == "" || path == "" {
		return disk.Disk{}, refuse(codes.InvalidArgument, "volume_id and volume_path are required")
	}
	staged, err := n.staged(volume)
	if err != nil {
		return staged, err
	}
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return staged, refuse(codes.NotFound, volume+" is not published at "+path)
	} else if err != nil {
		return staged, err
	}
	return staged, nil
}

func (n node) NodeExpandVolume(ctx context.Context, r *csi.NodeExpandVolumeRequest) (*csi.NodeExpandVolumeResponse, error) {
	staged, err := n.stagedAt(r.VolumeId, r.VolumePath)
	if err != nil {
		return nil, err
	}
	err = n.driver.Disks.Grow(ctx, staged.Name)
	// If the resize tool fails, FailedPrecondition is the only code with which the
	// kubelet still starts pods. The next NodeStageVolume tries again.
	if err != nil && ctx.Err() == nil && (errors.As(err, new(*exec.ExitError)) || errors.Is(err, exec.ErrNotFound)) {
		err = refuse(codes.FailedPrecondition, err.Error())
	}
	return &csi.NodeExpandVolumeResponse{}, err
}

func (n node) NodeGetVolumeStats(_ context.Context, r *csi.NodeGetVolumeStatsRequest) (*csi.NodeGetVolumeStatsResponse, error) {
	staged, err := n.stagedAt(r.VolumeId, r.VolumePath)
	if err != nil {
		return nil, err
	}
	usage, err := n.driver.Mounts.Usage(staged, r.VolumePath)
	return &csi.NodeGetVolumeStatsResponse{Usage: usage}, err
}
