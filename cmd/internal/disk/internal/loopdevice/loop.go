// Package loopdevice lists, creates and removes loop devices.
package loopdevice

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/disktool"
)

// All maps the name of each configured loop device, such as loop0, to its backing file.
func All() map[string]string {
	devices := make(map[string]string)
	files, _ := filepath.Glob(blockdevice.Sysfs + "/loop*/loop/backing_file") // fails only for a malformed pattern
	for _, file := range files {
		if backing, err := os.ReadFile(file); err == nil { // else it was just detached
			devices[filepath.Base(filepath.Dir(filepath.Dir(file)))] = strings.TrimSpace(string(backing))
		}
	}
	return devices
}

// Detach detaches a loop device, at its last close if it is open.
//
// The kernel may have given the device to another user since the caller found it. So Detach opens the device, which
// prevents a further change, and continues only if isOurs then returns true.
func Detach(device string, isOurs func() bool) error {
	err := controlLoop("detach", device, func(fd int) error {
		if !isOurs() {
			return nil
		}
		// A loop device keeps its read-ahead for its next user.
		return errors.Join(SetReadAhead(device, defaultReadAheadKiB), unix.IoctlSetInt(fd, unix.LOOP_CLR_FD, 0))
	})
	if errors.Is(err, unix.ENXIO) { // detached already
		return nil
	}
	return err
}

// defaultReadAheadKiB is the read-ahead that Linux gives a new loop device.
const defaultReadAheadKiB = 128

// SetReadAhead sets the read-ahead of a loop device. It uses an ioctl, because a container's /sys may be read-only.
func SetReadAhead(device string, kib int) error {
	sectors := kib << 10 / blockdevice.SmallSector
	return controlLoop("set the read-ahead of", device, func(fd int) error { return unix.IoctlSetInt(fd, unix.BLKRASET, sectors) })
}

// loopTries limits the attempts to get a free loop device before another process does.
const loopTries = 64

// NewReadOnly creates a read-only loop device that reads another device with direct I/O.
func NewReadOnly(device string, sectorSize int) (string, error) {
	backing, err := os.OpenFile(device, os.O_RDONLY|unix.O_DIRECT, 0)
	if err != nil {
		return "", err
	}
	defer backing.Close()
	config := unix.LoopConfig{Fd: uint32(backing.Fd()), Size: uint32(sectorSize)}
	config.Info.Flags = unix.LO_FLAGS_READ_ONLY | unix.LO_FLAGS_DIRECT_IO
	for try := 1; ; try++ {
		loop, err := nextFree()
		if err != nil {
			return "", err
		}
		err = controlLoop("configure", loop, func(fd int) error { return unix.IoctlLoopConfigure(fd, &config) })
		if !errors.Is(err, unix.EBUSY) || try == loopTries {
			return loop, err
		}
	}
}

// New creates a loop device with losetup, which gets the given arguments.
func New(ctx context.Context, args ...string) (string, error) {
	free, err := nextFree()
	if err != nil {
		return "", err
	}

	for try := 1; ; try++ {
		device, failure := disktool.Run(ctx, nil, "losetup", append([]string{"--find", "--show"}, args...)...)
		if failure == nil || try == loopTries {
			return device, failure
		}

		// If another process has taken the free device, losetup may have chosen one that had no node.
		tried := free
		if free, err = nextFree(); err != nil || free == tried {
			return "", failure
		}
	}
}

// nextFree returns the loop device that the kernel will offer next, and makes sure that it has a node.
func nextFree() (string, error) {
	control, err := os.Open("/dev/loop-control")
	if err != nil {
		return "", fmt.Errorf("%w: run modprobe loop", err)
	}
	defer control.Close()

	index, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
	if err != nil {
		return "", fmt.Errorf("find a free loop device: %w", err)
	}
	device := fmt.Sprintf("/dev/loop%d", index)
	return device, blockdevice.EnsureNode(device)
}

// Resize sets a loop device to the size of its backing file.
func Resize(device string) error {
	return controlLoop("resize", device, func(fd int) error { return unix.IoctlSetInt(fd, unix.LOOP_SET_CAPACITY, 0) })
}

func controlLoop(op, device string, ioctl func(fd int) error) error {
	f, err := os.Open(device)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := ioctl(int(f.Fd())); err != nil {
		return &fs.PathError{Op: op, Path: device, Err: err}
	}
	return nil
}

// ReadOnlyOf returns the names of the read-only loop devices that map a whole device.
func ReadOnlyOf(device string) (names []string) {
	var stat unix.Stat_t
	if unix.Stat(device, &stat) != nil {
		return nil
	}
	for name, backing := range All() {
		// The directory of the backing file depends on the mount namespace that created the loop
		// device. Filtering by name avoids querying loop devices on unresponsive file systems.
		if filepath.Base(backing) != filepath.Base(device) {
			continue
		}
		f, err := os.Open("/dev/" + name)
		if err != nil {
			continue
		}
		info, err := unix.IoctlLoopGetStatus64(int(f.Fd()))
		f.Close()
		if err == nil && info.Rdevice == uint64(stat.Rdev) && info.Flags&unix.LO_FLAGS_READ_ONLY != 0 && info.Offset == 0 && info.Sizelimit == 0 {
			names = append(names, name)
		}
	}
	return names
}

// DetachAtLastClose makes the kernel detach a loop device when it is neither open nor mounted.
func DetachAtLastClose(device string) error {
	return controlLoop("set autoclear", device, func(fd int) error {
		info, err := unix.IoctlLoopGetStatus64(fd)
		if err != nil {
			return err
		}
		info.Flags |= unix.LO_FLAGS_AUTOCLEAR
		return unix.IoctlLoopSetStatus64(fd, info)
	})
}
