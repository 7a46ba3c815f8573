package disk

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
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
