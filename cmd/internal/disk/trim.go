package disk

import (
	"context"
	"errors"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/disktool"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
	"github.com/localsnap/localsnap/internal/sleep"
)

// Mount enables online discard. A periodic trim covers file systems that were mounted without
// it: by hand, through /etc/fstab, or by an older version.
const (
	firstTrim  = time.Hour // after Watch starts, so that trimming does not slow down a boot
	trimPeriod = 23 * time.Hour
)

// trimDaily trims all disks every trimPeriod until ctx is done.
func (m *Machine) trimDaily(ctx context.Context) {
	for wait := firstTrim; sleep.For(ctx, wait) == nil; wait = trimPeriod {
		if err := m.trim(ctx); err != nil && ctx.Err() == nil {
			m.log().Warn("trim failed: deleted files still use space in the cluster", "err", err)
		}
	}
}

// trim runs fstrim on each writable file system of a connected disk that is mounted without
// discard. It takes no lock, so that a long trim does not delay snapshots.
func (m *Machine) trim(ctx context.Context) error {
	disks, err := m.Disks()
	if err != nil {
		return err
	}
	var errs []error
	for _, d := range disks {
		if d.works() && !d.ReadOnly && d.Lost.IsZero() {
			errs = append(errs, d.trim(ctx))
		}
	}
	return errors.Join(errs...)
}

func (d Disk) trim(ctx context.Context) error {
	devices, err := d.stack()
	if err != nil {
		return err
	}
	table, err := fsmount.OwnTable()
	if err != nil {
		return err
	}
	var errs []error
	trimmed := make(map[uint64]bool) // by superblock
	for _, m := range table.On(devices) {
		// Check only the superblock: a sandboxed service sees some mounts as read-only.
		if trimmed[fsmount.Superblock(m)] || fsmount.HasOption(m.VFSOptions, "ro") || fsmount.HasOption(m.VFSOptions, "discard") || !fsmount.Reachable(m) {
			continue
		}
		trimmed[fsmount.Superblock(m)] = true
		_, err := disktool.Run(ctx, nil, "fstrim", m.Mountpoint)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}
