package disk

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/freezeguard"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
)

// maxFreeze limits how long a file system stays frozen, even if this process hangs or is stopped.
const maxFreeze = time.Minute

// slowFlush is how long Frozen flushes a disk before it tells the user why it waits.
const slowFlush = 10 * time.Second

// Frozen calls do, which should be quick, while the volume is flushed and its file systems are
// frozen. If the volume is not attached here, it only calls do. If the caller is not root, it also warns.
//
// The file systems are thawed even if this process is killed, and after a minute at the latest.
// A file system that another program has frozen stays frozen. One that has no reachable mount
// is only flushed, with a warning.
//
// Frozen finds the disk by its reservation. If m.API is nil it uses the disk's name instead,
// and misses a volume that was renamed.
func (m *Machine) Frozen(ctx context.Context, volume string, do func() error) error {
	r, err := m.openVolume(ctx, volume)
	if errors.Is(err, ErrNotAttached) || errors.Is(err, fs.ErrPermission) {
		m.warnUnflushed(volume)
		return do()
	}
	if err != nil {
		return err
	}
	defer r.close()
	err = r.find()
	if r.disk.ReadOnly || errors.Is(err, blockdevice.ErrMissing) || errors.Is(err, blockdevice.ErrEnded) {
		return do()
	}
	if err != nil {
		return err
	}
	devices, err := r.disk.stack()
	if err != nil {
		return err
	}
	slow := time.AfterFunc(slowFlush, func() {
		m.log().Warn("still flushing the disk; if its writes wait for space or for the cluster, localsnap doctor says so", "volume", volume)
	})
	defer slow.Stop()
	// Flush writes that bypass a file system, upper devices first.
	for _, device := range slices.Backward(devices) {
		if err := blockdevice.Sync(device.Path()); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("flush %s: %w", volume, err)
		}
	}
	roots, unreached, err := fsmount.OpenFileSystems(devices)
	if err != nil {
		return err
	}
	for _, root := range roots {
		defer root.Close()
	}
	for _, device := range unreached {
		held, err := device.SyncHolder()
		if err != nil {
			return fmt.Errorf("flush %s: %w", volume, err)
		}
		if held {
			m.log().Warn("cannot freeze a device that is in use but has no reachable mount: "+
				"the result is only crash-consistent, and on btrfs data that was not fsynced may be missing",
				"volume", volume, "device", device.Path())
		}
	}
	return m.whileFrozen(ctx, r, roots, func() error {
		slow.Stop()
		return do()
	})
}

// warnUnflushed warns a caller other than root if root has attached a volume here. Only the disk's link shows that,
// because such a caller cannot read the records.
func (m *Machine) warnUnflushed(volume string) {
	if _, err := os.Readlink(linkPath(NameOf(volume))); err == nil && os.Geteuid() != 0 {
		m.log().Warn("only root can flush the volume's disk on this machine, so files that were not synced may be missing: use sudo, or run sync first", "volume", volume)
	}
}

// openVolume locks the record of the disk that holds a volume.
func (m *Machine) openVolume(ctx context.Context, volume string) (*record, error) {
	if m.API == nil {
		return m.open(ctx, NameOf(volume), false)
	}
	d, err := m.Find(ctx, volume)
	if err != nil {
		return nil, err
	}
	return m.open(ctx, d.Name, false)
}

// whileFrozen calls do while the file systems of all roots are frozen.
func (m *Machine) whileFrozen(ctx context.Context, r *record, roots []*os.File, do func() error) (err error) {
	for _, root := range roots {
		g, freezeErr := freezeguard.Freeze(ctx, root, r.dir, maxFreeze)
		if freezeErr != nil {
			return fmt.Errorf("freeze %s: %w", root.Name(), freezeErr)
		}
		defer func() {
			if thawErr := g.Thaw(); errors.Is(thawErr, freezeguard.ErrThawedEarly) {
				m.log().Warn("the file system was thawed early: the result is flushed but only crash-consistent", "dir", root.Name(), "limit", maxFreeze)
			} else if thawErr != nil {
				err = errors.Join(err, fmt.Errorf("thaw %s: %w: run fsfreeze --unfreeze %[1]s", root.Name(), thawErr))
			}
		}()
	}
	return do()
}
