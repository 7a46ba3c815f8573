package disk

import (
	"context"
	"errors"
	"fmt"
	"math"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fstrim"
)

// A save trims its draft, because a guest can read the blocks of deleted files in an image. The mount option discard does
// not suffice: ext4 drops its queued discards at the unmount, and whenever it is full for a moment.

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

		if ctx.Err() == nil {
			c.machine.log().Info("trimming all free space, because the disk has not reported its holes", "err", err)
		}
		return []fstrim.Range{{End: math.MaxInt64}}
	})
}

// allocation returns the ranges of a draft's device that are no holes. The device must be idle.
func (c *draftCloser) allocation(ctx context.Context) (allocated []fstrim.Range, err error) {
	d := c.disk
	ctx, cancel := context.WithTimeout(ctx, max(c.machine.timeout(), d.Patience))
	defer cancel()

	if d.writesLocally() {
		allocated, err = c.askOverlay(ctx)
	} else {
		allocated, err = c.askCluster(ctx)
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

// askCluster returns the allocation of a draft from the API. A gateway serves only one connection of a disk, and the
// device has that.
func (c *draftCloser) askCluster(ctx context.Context) (allocated []fstrim.Range, err error) {
	m := c.machine
	if m.API == nil {
		return nil, errNoCluster
	}

	for request := (client.ChangedRangesRequest{User: m.User, UUID: c.disk.Reservation}); ; {
		page, err := m.API.GetChangedRanges(ctx, request)
		if err != nil {
			return nil, err
		}
		c.stall.excuse()

		for _, r := range page.Ranges {
			allocated = append(allocated, fstrim.Range{Start: int64(r.Offset), End: int64(r.Offset + r.Length)})
		}
		if page.Next == 0 {
			return allocated, nil
		}
		request.Offset = page.Next
	}
}

// askOverlay returns the allocation of a draft from the process that has its local writes.
func (c *draftCloser) askOverlay(ctx context.Context) ([]fstrim.Range, error) {
	remote, err := nbd.Client{Address: c.disk.overlay().Socket()}.Open(ctx, c.disk.export())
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
