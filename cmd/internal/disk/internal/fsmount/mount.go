package fsmount

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/disktool"
)

// Mount mounts a file system with the options of mount -o. It prefers mount(8), which records
// _netdev for systemd and knows the helpers of other file systems. Systems such as Talos lack that program.
func Mount(ctx context.Context, lock *os.File, kind, options, device, dir string) error {
	_, err := disktool.Run(ctx, lock, "mount", "-t", kind, "-o", options, device, dir)
	if errors.Is(err, exec.ErrNotFound) {
		flags, data := parseMountOptions(options)
		err = os.NewSyscallError("mount -o "+options, unix.Mount(device, dir, kind, flags, data))
	}
	return err
}

// mountFlags lists the options that mount(2) takes as flags.
var mountFlags = map[string]struct{ set, clear uintptr }{
	"ro": {set: unix.MS_RDONLY}, "rw": {clear: unix.MS_RDONLY},
	"nosuid": {set: unix.MS_NOSUID}, "suid": {clear: unix.MS_NOSUID},
	"nodev": {set: unix.MS_NODEV}, "dev": {clear: unix.MS_NODEV},
	"noexec": {set: unix.MS_NOEXEC}, "exec": {clear: unix.MS_NOEXEC},
	"sync": {set: unix.MS_SYNCHRONOUS}, "async": {clear: unix.MS_SYNCHRONOUS},
	"noatime": {set: unix.MS_NOATIME}, "atime": {clear: unix.MS_NOATIME},
	"nodiratime": {set: unix.MS_NODIRATIME}, "diratime": {clear: unix.MS_NODIRATIME},
	"relatime": {set: unix.MS_RELATIME}, "norelatime": {clear: unix.MS_RELATIME},
	"strictatime": {set: unix.MS_STRICTATIME}, "nostrictatime": {clear: unix.MS_STRICTATIME},
	"lazytime": {set: unix.MS_LAZYTIME}, "nolazytime": {clear: unix.MS_LAZYTIME},
	"nosymfollow": {set: unix.MS_NOSYMFOLLOW}, "symfollow": {clear: unix.MS_NOSYMFOLLOW},
	"dirsync": {set: unix.MS_DIRSYNC},
}

// userSpaceOptions mean nothing to the kernel, like all options that begin with "x-".
var userSpaceOptions = []string{"", "_netdev", "auto", "defaults", "noauto", "nofail"}

// parseMountOptions splits the options of mount -o into the flags and the data of mount(2).
func parseMountOptions(options string) (flags uintptr, data string) {
	var others []string
	for option := range strings.SplitSeq(options, ",") {
		if flag, ok := mountFlags[option]; ok {
			flags = flags&^flag.clear | flag.set
		} else if !slices.Contains(userSpaceOptions, option) && !strings.HasPrefix(option, "x-") {
			others = append(others, option)
		}
	}
	return flags, strings.Join(others, ",")
}

// Unmount unmounts dir if it is a mount point.
func Unmount(dir string, flags int) error {
	err := unix.Unmount(dir, flags|unix.UMOUNT_NOFOLLOW)
	if err == nil || errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOENT) {
		return nil
	}
	return &fs.PathError{Op: "unmount", Path: dir, Err: err}
}

// OpenUnmounted opens the root directory of the file system on a device, through a read-only mount that is attached
// nowhere. That mount ends with the descriptor, so no other process sees it, and a kill leaves nothing behind.
func OpenUnmounted(kind, device string) (*os.File, error) {
	config, err := unix.Fsopen(kind, unix.FSOPEN_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("fsopen", err)
	}
	defer unix.Close(config)

	err = errors.Join(unix.FsconfigSetString(config, "source", device), unix.FsconfigSetFlag(config, "ro"))
	if err == nil {
		err = unix.FsconfigCreate(config)
	}
	if err != nil {
		return nil, os.NewSyscallError("fsconfig", err)
	}

	mount, err := unix.Fsmount(config, unix.FSMOUNT_CLOEXEC, unix.MOUNT_ATTR_RDONLY)
	if err != nil {
		return nil, os.NewSyscallError("fsmount", err)
	}
	defer unix.Close(mount)

	root, err := unix.Openat(mount, ".", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("openat", err)
	}
	return os.NewFile(uintptr(root), device), nil
}
