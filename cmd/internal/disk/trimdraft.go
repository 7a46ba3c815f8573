package disk

import (
	"context"
	"errors"
	"fmt"
	"math"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fstrim"
	"github.com/localsnap/localsnap/internal/sleep"
)

// A save trims its draft, because a guest can read the blocks of deleted files in an image. The mount option discard does
// not suffice: ext4 drops its queued discards at the unmount, and whenever it is full for a moment.

// allocationTries is how often a save asks for a draft's allocation. A request to the device interrupts that query.
const allocationTries = 3

var errNoAllocation = errors.New("a gateway serves one connection of a disk, and the device has it")

// hasMountedExt4 reports whether Mount has mounted an ext4.
func (d Disk) hasMountedExt4() bool {
	_, own, _ := d.mounts() // the save reports a missing mount
	return own != nil && own.FSType == "ext4"
}

// trimMounted discards all free space of a draft's file system.
func (d Disk) trimMounted() error {
	return d.withRoot(func(root int) error {
		_ = unix.Syncfs(root) // frees the blocks of deleted files; the keeper reports a failure
		return fstrim.All(root)
	})
}

// trimExt4 discards the free space of a draft's ext4, which must be unmounted and flushed. Each free extent would take
// a round trip, so trimExt4 skips the ranges that the disk reports as holes.
func (c *draftCloser) trimExt4(ctx context.Context) error {
	return fstrim.Ext4(ctx, c.disk.Device, c.stall.excuse, func() []fstrim.Range {
		allocated, err := c.allocation(ctx)
		if err == nil {
			return allocated
		}

		if err != errNoAllocation && ctx.Err() == nil {
			c.machine.log().Info("trimming all free space, because the disk has not reported its holes", "err", err)
		}
		return []fstrim.Range{{End: math.MaxInt64}}
	})
}

// allocation returns the ranges of a draft's device that are no holes. The device must be idle.
func (c *draftCloser) allocation(ctx context.Context) (allocated []fstrim.Range, err error) {
	d := c.disk
	switch {
	case d.writesLocally():
		allocated, err = c.askAllocation(ctx, d.overlay().Socket())
	case d.Remote != nil:
		allocated, err = c.askRelay(ctx)
	default:
		err = errNoAllocation
	}
	if err != nil || !d.Encrypted {
		return allocated, err
	}

	header, err := d.headerSize()
	for i, r := range allocated {
		allocated[i] = fstrim.Range{Start: max(r.Start-header, 0), End: max(r.End-header, 0)}
	}
	return allocated, err
}

// askRelay returns the allocation of a remote disk. Its relay closes the device's connection for that of the query.
func (c *draftCloser) askRelay(ctx context.Context) (allocated []fstrim.Range, err error) {
	d := c.disk
	if !d.Fuse { // qemu-nbd reconnects for its next request
		defer func() { _, _ = kernel{}.reconnect(ctx, d) }() // the watcher does that too, but seconds later
	}

	for try := 1; ; try++ {
		allocated, err = c.askAllocation(ctx, d.Gateway)
		if !errors.Is(err, nbd.ErrShutdown) || try == allocationTries || sleep.For(ctx, retryPause) != nil {
			return allocated, err
		}
	}
}

// askAllocation asks one of the disk's own processes which ranges of the volume are no holes.
func (c *draftCloser) askAllocation(ctx context.Context, socket string) ([]fstrim.Range, error) {
	ctx, cancel := context.WithTimeout(ctx, max(c.machine.timeout(), c.disk.Patience))
	defer cancel()

	remote, err := nbd.Client{Address: socket}.Open(ctx, c.disk.export())
	if err != nil {
		return nil, err
	}
	defer remote.Close(false) // true would tell the gateway that the disk is finished
	return fstrim.Allocated(ctx, remote, c.stall.excuse)
}

// headerSize returns the offset in the volume, in bytes, at which the device of an encrypted disk begins.
func (d Disk) headerSize() (int64, error) {
	below, err := d.transport().find(d)
	if err != nil {
		return 0, err
	}

	volumeSize, volumeErr := blockdevice.Size(below)
	deviceSize, deviceErr := d.Size()
	if err := errors.Join(volumeErr, deviceErr); err != nil {
		return 0, fmt.Errorf("measure the LUKS header: %w", err)
	}
	return int64(volumeSize - deviceSize), nil
}
