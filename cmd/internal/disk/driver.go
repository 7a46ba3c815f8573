package disk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fusedriver"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/loopdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/nbddriver"
)

// A driver turns NBD exports into block devices.
type driver interface {
	// check returns an error if this machine does not meet the driver's requirements.
	check() error
	// find returns the device of a disk. The error is blockdevice.ErrMissing if there is none, and
	// blockdevice.ErrEnded, along with the device, if it is disconnected but still open.
	find(d Disk) (device string, err error)
	// connect creates the device.
	connect(ctx context.Context, d Disk) (device string, err error)
	// disconnect removes the device, if any. Its remaining users get I/O errors.
	disconnect(d Disk) error
	// served reports whether the programs that serve the device, if it needs any, are running.
	served(d Disk) bool
	// removeAtLastClose makes the kernel remove the device when it is neither open nor mounted.
	removeAtLastClose(d Disk) error
}

func (d Disk) driver() driver {
	if d.Encrypted {
		return mapped{d.transport()}
	}
	return d.transport()
}

// transport returns the driver of the device that holds the volume's own bytes.
func (d Disk) transport() driver { return d.host().transport(d) }

// kernel is the driver that uses the kernel's nbd module.
type kernel struct{}

func (d Disk) nbdDevice() nbddriver.Device {
	dial := func(ctx context.Context) (nbd.Bare, error) {
		conn, _, err := d.dial(ctx)
		return conn, err
	}
	return nbddriver.Device{Name: d.Name, Encrypted: d.Encrypted, Dial: dial, SectorSize: d.SectorSize, OutageLimit: d.outageLimit()}
}

func (kernel) check() error { return nbddriver.Check() }

func (kernel) find(d Disk) (string, error) { return d.nbdDevice().Find() }

func (kernel) connect(ctx context.Context, d Disk) (string, error) { return d.nbdDevice().Connect(ctx) }

func (kernel) served(Disk) bool { return true }

func (kernel) removeAtLastClose(d Disk) error { return d.nbdDevice().DisconnectAtLastClose() }

// reconnect replaces a dead connection, and reports whether the kernel has accepted the new one.
//
// The caller need not lock the record: the lock's holder may be waiting for this connection. If
// the disk is detached concurrently, the gateway rejects its export.
func (kernel) reconnect(ctx context.Context, d Disk) (taken bool, err error) {
	return d.nbdDevice().Reconnect(ctx)
}

func (kernel) disconnect(d Disk) error {
	err := d.nbdDevice().Disconnect()
	if errors.Is(err, blockdevice.ErrMissing) {
		return checkUnidentified(d)
	}
	return err
}

// checkUnidentified returns an error if version 0.2 may have connected the disk on a kernel
// without backend identifiers. Its reservation must not be released while that device exists.
func checkUnidentified(d Disk) error {
	name := d.linkedDevice()
	if _, err := os.Stat(filepath.Join(blockdevice.Sysfs, name, "pid")); err != nil { // present while connected
		return nil
	}
	if err := (kernel{}).check(); errors.Is(err, ErrOldKernel) {
		return fmt.Errorf("%s may still be connected as /dev/%s: unmount it and run nbd-client -d /dev/%[2]s; %w", d.Volume, name, err)
	}
	return nil
}

// fuse is the driver that uses nbdfuse, qemu-nbd and a loop device.
type fuse struct{}

func (d Disk) fuseDevice() fusedriver.Device {
	device := fusedriver.Device{ID: d.ID, Gateway: d.Gateway, ReadOnly: d.ReadOnly, SectorSize: d.SectorSize, OutageLimit: d.outageLimit()}
	if d.Reservation != "" {
		device.Export = d.export()
	}
	return device
}

func (fuse) check() error { return fusedriver.Check() }

func (fuse) disconnect(d Disk) error { return d.fuseDevice().Disconnect() }

func (fuse) served(d Disk) bool { return d.fuseDevice().Running() }

func (fuse) find(d Disk) (string, error) {
	if devices := d.fuseDevice().Devices(); len(devices) > 0 {
		return devices[0], nil
	}
	if name := d.linkedDevice(); fusedriver.IsRemnant(name) { // only the link identifies such a device
		return "/dev/" + name, blockdevice.ErrEnded
	}
	return "", fmt.Errorf("loop device of %s: %w", d.Name, blockdevice.ErrMissing)
}

func (fuse) connect(ctx context.Context, d Disk) (string, error) {
	if devices := d.fuseDevice().Devices(); len(devices) > 0 {
		return devices[0], nil // qemu-nbd reconnects by itself
	}

	if device, err := d.fuseDevice().Connect(ctx, d.exportNames()[0]); err == nil || ctx.Err() != nil {
		return device, err
	}

	conn, export, err := d.dial(ctx) // for a typed error; qemu-nbd would only log it
	if err != nil {
		return "", err
	}
	conn.Close()
	return d.fuseDevice().Connect(ctx, export)
}

func (f fuse) removeAtLastClose(d Disk) error {
	device, err := f.find(d)
	if err != nil {
		return err
	}
	return loopdevice.DetachAtLastClose(device)
}
