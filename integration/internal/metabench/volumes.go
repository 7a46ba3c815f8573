package main

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// owner owns the volumes of the lifecycles. The commands act as this user too.
	owner = "root"
	// transferSize is the length of an NBD request, in bytes.
	transferSize = 4 << 20
	// purgePoll is the longest pause between two looks at the purges.
	purgePoll = 10 * time.Millisecond
)

// volumeService is localsnap in a lifecycle. It is the inspector, and the control that calls the API.
type volumeService struct {
	nodes
	api *client.Client // reaches the leader first
}

// start runs the nodes, and waits until all replicas are in sync.
func (v *volumeService) start(ctx context.Context, on *storage, binary string) error {
	if err := v.startMembers(ctx, on, binary); err != nil {
		return err
	}
	if err := v.await(ctx, v.findLeader); err != nil {
		return err
	}

	v.api = client.New(v.servers()...)
	return v.await(ctx, v.checkReplicas)
}

// servers returns the addresses of the API, with the leader's first.
func (v *volumeService) servers() (addresses []string) {
	for i := range members {
		addresses = append(addresses, v.address((v.leader+i)%members, 0))
	}
	return addresses
}

func (v *volumeService) checkReplicas(ctx context.Context) error {
	reply, err := v.api.ListPools(ctx, client.ListPoolsRequest{})
	if err != nil {
		return err
	}

	complete := func(p client.Pool) bool { return p.Replicas == replicas && p.Health == client.PoolHealthy }
	if !slices.ContainsFunc(reply.Pools, complete) {
		return fmt.Errorf("the pool does not have %d replicas in sync", replicas)
	}
	return nil
}

// contests returns the contests of the two interfaces, with localsnap as their only side.
func (v *volumeService) contests() (calls, commands contest) {
	return contest{"API", []side{{"localsnap", v, v}}}, contest{"command", []side{{"localsnap", volumeCommands{v}, v}}}
}

// settle waits until the nodes are idle, so that their deferred work slows neither system.
func (v *volumeService) settle(ctx context.Context) error {
	if err := v.checkLeader(ctx); err != nil {
		return err
	}
	_, err := v.awaitIdle(ctx)
	return err
}

func pathOf(volume string) string { return "/" + volume }

func (v *volumeService) create(ctx context.Context, volume string, size uint64) error {
	return v.api.CreateFile(ctx, client.CreateFileRequest{User: owner, File: pathOf(volume), Bytes: size})
}

func (v *volumeService) snapshot(ctx context.Context, volume string) error {
	_, err := v.api.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: owner, File: pathOf(volume), Name: snapshotName})
	return err
}

func (v *volumeService) clone(ctx context.Context, volume, clone string) error {
	_, err := v.api.Clone(ctx, client.CloneRequest{User: owner, File: pathOf(volume), Name: snapshotName, Destination: pathOf(clone)})
	return err
}

func (v *volumeService) flatten(ctx context.Context, clone string) error {
	if err := v.api.Flatten(ctx, client.FlattenRequest{User: owner, File: pathOf(clone)}); err != nil {
		return err
	}
	return v.api.WaitForFlatten(ctx, client.WaitForFlattenRequest{User: owner, File: pathOf(clone)})
}

func (v *volumeService) rollback(ctx context.Context, volume string) error {
	_, err := v.api.Recover(ctx, client.RecoverRequest{User: owner, File: pathOf(volume), Name: snapshotName})
	return err
}

// delete bypasses the recycle bin. Like librbd's call, it returns when the drives have dropped the data.
func (v *volumeService) delete(ctx context.Context, volume string) error {
	file, err := v.lookUp(ctx, volume)
	if err != nil {
		return err
	}
	if err := v.api.DeleteFile(ctx, client.DeleteFileRequest{User: owner, File: file.File, ID: file.ID, Permanent: true}); err != nil {
		return err
	}
	return v.awaitPurged(ctx)
}

func (v *volumeService) awaitPurged(ctx context.Context) error {
	return sleep.Poll(ctx, purgePoll, func() (bool, error) { return v.purgesAreDone(ctx) })
}

func (v *volumeService) lookUp(ctx context.Context, volume string) (client.FileInfo, error) {
	reply, err := v.api.ListFile(ctx, client.ListFileRequest{User: owner, File: pathOf(volume)})
	if err != nil {
		return client.FileInfo{}, err
	}
	return reply.FileInfos[0], nil
}

// snapshots includes the one that a rollback retains.
func (v *volumeService) snapshots(ctx context.Context, volume string) ([]client.Snapshot, error) {
	reply, err := v.api.GetFileSnapshotInfo(ctx, client.SnapshotInfoRequest{User: owner, File: pathOf(volume), Made: true})
	return reply.Snapshots, err
}

func (v *volumeService) describe(ctx context.Context, volume string) (description, error) {
	file, err := v.lookUp(ctx, volume)
	if client.Refused(err, client.NotExist) {
		return description{}, nil
	}
	if err != nil {
		return description{}, err
	}

	snapshots, err := v.snapshots(ctx, volume)
	return description{Size: file.FileLength, HasSnapshot: len(snapshots) > 0, HasParent: file.Status != client.FileDone}, err
}

func (v *volumeService) write(ctx context.Context, volume, file string) (err error) {
	data, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	disk, err := v.gateway().Open(ctx, pathOf(volume))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, disk.Close(true)) }()

	var offset int64
	for part := range slices.Chunk(data, transferSize) {
		if err := disk.WriteAt(ctx, part, offset); err != nil {
			return err
		}
		offset += transferSize
	}
	return nil
}

func (v *volumeService) checksum(ctx context.Context, volume string, length uint64) (sum uint32, err error) {
	disk, err := v.gateway().Open(ctx, pathOf(volume))
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, disk.Close(true)) }()

	for offset := uint64(0); offset < length; offset += transferSize {
		part, err := disk.Read(ctx, int64(offset), int64(min(transferSize, length-offset)))
		if err != nil {
			return 0, err
		}
		sum = crc32.Update(sum, crc32.IEEETable, part)
	}
	return sum, nil
}

func (v *volumeService) deleteSnapshots(ctx context.Context, volume string) error {
	snapshots, err := v.snapshots(ctx, volume)
	if err != nil {
		return err
	}

	for _, s := range snapshots {
		if err := v.api.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: owner, UUID: s.UUID, Held: true}); err != nil {
			return err
		}
	}
	return v.awaitPurged(ctx)
}

// volumeCommands is the control that starts the program localsnap for each operation.
type volumeCommands struct{ service *volumeService }

func (c volumeCommands) run(ctx context.Context, args ...string) error {
	return execute(c.service.command(ctx, strings.Join(c.service.servers(), ","), args...))
}

func snapshotOf(volume string) string { return volume + "@" + snapshotName }

func (c volumeCommands) create(ctx context.Context, volume string, size uint64) error {
	return c.run(ctx, "volume", "create", pathOf(volume), fmt.Sprint(size))
}

func (c volumeCommands) snapshot(ctx context.Context, volume string) error {
	return c.run(ctx, "snapshot", "create", pathOf(snapshotOf(volume)))
}

func (c volumeCommands) clone(ctx context.Context, volume, clone string) error {
	return c.run(ctx, "clone", "create", pathOf(snapshotOf(volume)), pathOf(clone))
}

func (c volumeCommands) flatten(ctx context.Context, clone string) error {
	return c.run(ctx, "clone", "flatten", pathOf(clone), "--wait")
}

func (c volumeCommands) rollback(ctx context.Context, volume string) error {
	return c.run(ctx, "snapshot", "rollback", pathOf(snapshotOf(volume)))
}

// delete also waits for the purge, which the command only starts.
func (c volumeCommands) delete(ctx context.Context, volume string) error {
	if err := c.run(ctx, "volume", "delete", pathOf(volume), "--now"); err != nil {
		return err
	}
	return c.service.awaitPurged(ctx)
}
