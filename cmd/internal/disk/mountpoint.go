package disk

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/keeper"
)

// lockMountPoint creates dir, and keeps other processes from mounting a disk there until the caller calls unlock.
// It returns the path as the mount table will show it.
func (m *Machine) lockMountPoint(ctx context.Context, dir string) (resolved string, unlock func(), err error) {
	if err := m.checkVacant(dir); err != nil { // the next steps would fail on a dead mount, with a worse message
		return "", nil, err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", nil, err
	}
	if resolved, err = filepath.EvalSymlinks(dir); err != nil {
		return "", nil, err
	}

	// The lock is an empty record with a name that no disk can have. Any user could hold a lock on dir itself.
	lock, err := m.open(ctx, "\x00"+resolved, true)
	if err != nil {
		return "", nil, fmt.Errorf("lock the mount point %s: %w", dir, err)
	}
	unlock = func() {
		_ = lock.remove() // the next mount at dir tries again
		lock.close()
	}

	if err := m.checkVacant(dir); err != nil {
		unlock()
		return "", nil, err
	}
	return resolved, unlock, nil
}

// checkVacant returns an error if dir is a mount point.
func (m *Machine) checkVacant(dir string) error {
	table, err := fsmount.OwnTable()
	if err != nil {
		return err
	}
	if resolved := fsmount.Resolve(dir); table.At(resolved) != nil {
		return cmp.Or(m.occupant(resolved), fmt.Errorf("another file system is mounted at %s", dir))
	}
	return nil
}

// checkSoleDisk returns an error if another disk is mounted over or under d, at the same directory. Version 0.10.0 can
// cause that, because it does not lock the mount point. Both jobs have then written to the upper disk.
func (m *Machine) checkSoleDisk(ctx context.Context, d Disk) error {
	_, own, err := d.mounts()
	if own == nil {
		return err
	}
	table, err := fsmount.OwnTable()
	if err != nil {
		return err
	}

	for _, other := range table {
		isStacked := other.Mountpoint == own.Mountpoint && fsmount.Superblock(other) != fsmount.Superblock(own)
		if isStacked && mayBeDisk(other) {
			m.preventSavesAt(ctx, own.Mountpoint) // the other job will see no trace of d
			return fmt.Errorf("another disk is also mounted at %s, so two jobs may have used one disk: give each job its own directory", own.Mountpoint)
		}
	}
	return nil
}

// mayBeDisk reports whether a mount has the kind of device that disks have. The record of that disk may be gone.
func mayBeDisk(m *mountinfo.Info) bool {
	prefixes := []string{"/dev/nbd", "/dev/loop", "/dev/dm-", "/dev/mapper/localsnap-"}
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(m.Source, prefix) })
}

// preventSavesAt ends the watch of each draft that is mounted at dir. Its keeper then refuses a save.
func (m *Machine) preventSavesAt(ctx context.Context, dir string) {
	disks, err := m.Disks()
	if err != nil {
		m.log().Warn("cannot find the other disk", "dir", dir, "err", err)
	}
	for _, d := range disks {
		if d.kind() == draft && d.Mount == dir {
			_ = d.askKeeper(ctx, keeper.CloseMount) // a draft without a keeper cannot be saved either
		}
	}
}
