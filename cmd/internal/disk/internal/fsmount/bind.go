package fsmount

import (
	"errors"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

// Bind bind-mounts source at target, unless it is mounted there already.
func Bind(source, target string, readOnly bool) error {
	from, err := os.Stat(source)
	if err != nil {
		return err
	}
	to, err := os.Stat(target)
	if err != nil {
		return err
	}
	if err := bind(source, target, os.SameFile(from, to), readOnly); err != nil {
		return &fs.PathError{Op: "bind mount", Path: target, Err: err}
	}
	return nil
}

func bind(source, target string, bound, readOnly bool) error {
	if !bound && readOnly {
		// Linux before 5.12 returns ENOSYS, and seccomp filters of that age EPERM.
		if err := bindReadOnly(source, target); !errors.Is(err, unix.ENOSYS) && !errors.Is(err, unix.EPERM) {
			return err
		}
	}
	if !bound {
		if err := unix.Mount(source, target, "", unix.MS_BIND, ""); err != nil {
			return err
		}
	}
	if !readOnly {
		return nil
	}
	// A remount clears the flags that it does not repeat, except those for atime. ST_NOSUID,
	// ST_NODEV and ST_NOEXEC have the values of their MS_ counterparts.
	var stat unix.Statfs_t
	if err := unix.Statfs(target, &stat); err != nil {
		return err
	}
	keep := uintptr(stat.Flags) & (unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC)
	const stNoSymFollow = 0x2000
	if stat.Flags&stNoSymFollow != 0 {
		keep |= unix.MS_NOSYMFOLLOW
	}
	return unix.Mount("", target, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY|keep, "")
}

// bindReadOnly makes the mount read-only before it attaches it. A later remount would not reach
// the copies that propagate to other namespaces.
func bindReadOnly(source, target string) error {
	tree, err := unix.OpenTree(unix.AT_FDCWD, source, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return err
	}
	defer unix.Close(tree)
	if err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY}); err != nil {
		return err
	}
	return unix.MoveMount(tree, "", unix.AT_FDCWD, target, unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_SYMLINKS)
}
