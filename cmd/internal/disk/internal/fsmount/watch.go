package fsmount

import (
	"fmt"
	"os"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

// A Watch notices the failed writes of a file system. It keeps the file system alive, but none of its mounts busy.
type Watch struct{ root int }

// NewWatch opens the file system of a mount in this namespace, through a clone of the mount that is attached nowhere.
func NewWatch(m *mountinfo.Info) (Watch, error) {
	original, err := OpenRoot(m)
	if err != nil {
		return Watch{}, err
	}
	defer original.Close()

	clone, err := unix.OpenTree(int(original.Fd()), "", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_EMPTY_PATH)
	if err != nil {
		return Watch{}, os.NewSyscallError("open_tree", err)
	}
	defer unix.Close(clone)

	root, err := unix.Openat(clone, ".", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	return Watch{root}, os.NewSyscallError("openat", err)
}

// Sync flushes the file system. It fails if a writeback has failed since NewWatch, or since the previous call.
func (w Watch) Sync() error {
	if err := unix.Syncfs(w.root); err != nil {
		return fmt.Errorf("a write has failed: %w", err)
	}
	return nil
}

// Close releases the file system. Call it only once.
func (w Watch) Close() error { return unix.Close(w.root) }
