package modeldrive

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/internal/sleep"
)

// MakeForgetful lets [Drive.CyclePower] undo the writes from now on. Call it right after Mount. Each write then takes
// memory until the next power cycle.
func (d *Drive) MakeForgetful() error {
	_, err := d.control(order{Settle: true})
	return err
}

// CyclePower mounts the drive again, as it is after a power failure. The processes that have used it must have ended.
func (d *Drive) CyclePower(ctx context.Context, l Loss) error {
	// The removal also unmounts the drive in the mount namespaces of other processes.
	if err := errors.Join(syscall.Unmount(d.dir, syscall.MNT_DETACH), os.Remove(d.dir), os.Mkdir(d.dir, 0o700)); err != nil {
		return fmt.Errorf("unmount %s: %w", d.dir, err)
	}
	if err := whileBusy(ctx, d.dropCache); err != nil {
		return fmt.Errorf("release %s: %w", d.loop, err)
	}

	if _, err := d.control(order{Loss: &l}); err != nil {
		return err
	}
	if err := whileBusy(ctx, d.mountFileSystem); err != nil {
		return fmt.Errorf("mount %s after a power failure: %w", d.dir, err)
	}
	return nil
}

// dropCache empties the kernel's cache of the loop device. It returns EBUSY while the file system is in use.
func (d *Drive) dropCache() error {
	device, err := os.OpenFile(d.loop, os.O_RDONLY|os.O_EXCL, 0)
	if err != nil {
		return err
	}
	defer device.Close()
	return unix.IoctlSetInt(int(device.Fd()), unix.BLKFLSBUF, 0)
}

// whileBusy repeats try for as long as it returns EBUSY.
func whileBusy(ctx context.Context, try func() error) error {
	return sleep.Until(ctx, 20*time.Millisecond, func() (bool, error) {
		if err := try(); !errors.Is(err, syscall.EBUSY) {
			return true, err
		}
		return false, nil
	})
}
