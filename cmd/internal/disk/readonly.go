package disk

import (
	"context"
	"slices"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/loopdevice"
)

// ReadOnlyDevice returns a block device with the disk's content that rejects writes. A read-only
// bind mount of a device node does not achieve that.
//
// For a writable disk it creates one read-only loop device, which Grow resizes and Detach removes.
func (m *Machine) ReadOnlyDevice(ctx context.Context, name string) (string, error) {
	r, err := m.openConnected(ctx, name)
	if err != nil {
		return "", err
	}
	defer r.close()
	if r.disk.ReadOnly {
		return r.disk.Device, nil
	}
	if loops := loopdevice.ReadOnlyOf(r.disk.Device); len(loops) > 0 {
		return "/dev/" + loops[0], nil
	}
	size, err := blockdevice.SectorSize(r.disk.Device)
	if err != nil {
		return "", err
	}
	return loopdevice.NewReadOnly(r.disk.Device, size)
}

// removeReadOnlyDevices undoes ReadOnlyDevice. A device that is open disappears on its last close.
func (d Disk) removeReadOnlyDevices() error {
	for _, name := range loopdevice.ReadOnlyOf(d.Device) {
		isOurs := func() bool { return slices.Contains(loopdevice.ReadOnlyOf(d.Device), name) }
		if err := loopdevice.Detach("/dev/"+name, isOurs); err != nil {
			return err
		}
	}
	return nil
}

// Bind bind-mounts a directory or device node at target, which must exist. It is idempotent.
// A read-only mount keeps the other flags of its source, such as nosuid, nodev and noexec.
func Bind(source, target string, readOnly bool) error { return fsmount.Bind(source, target, readOnly) }
