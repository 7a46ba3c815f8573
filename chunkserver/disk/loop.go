package disk

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/disk/internal/blockdevice"
)

// loopDevices maps the name of each configured loop device, such as loop0, to its backing file.
func loopDevices() map[string]string {
	devices := make(map[string]string)
	files, _ := filepath.Glob(blockdevice.Sysfs + "/loop*/loop/backing_file") // fails only for a malformed pattern
	for _, file := range files {
		if backing, err := os.ReadFile(file); err == nil { // else it was just detached
			devices[filepath.Base(filepath.Dir(filepath.Dir(file)))] = strings.TrimSpace(string(backing))
		}
	}
	return devices
}

// detachLoop detaches a loop device, at its last close if it is open.
func detachLoop(device string) error {
	err := controlLoop("detach", device, func(fd int) error { return unix.IoctlSetInt(fd, unix.LOOP_CLR_FD, 0) })
	if errors.Is(err, unix.ENXIO) { // detached already
		return nil
	}
	return err
}

// defaultReadAheadKiB is the read-ahead that Linux gives a new loop device.
const defaultReadAheadKiB = 128

// setReadAhead sets the read-ahead of a loop device. It uses an ioctl, because a container's /sys may be read-only.
func setReadAhead(device string, kib int) error {
	sectors := kib << 10 / blockdevice.SmallSector
	return controlLoop("set the read-ahead of", device, func(fd int) error { return unix.IoctlSetInt(fd, unix.BLKRASET, sectors) })
}

// loopTries limits the attempts to get a free loop device before another process does.
const loopTries = 64

// readOnlyLoop creates a read-only loop device that reads another device with direct I/O.
func readOnlyLoop(device string, sectorSize int) (string, error) {
	backing, err := os.OpenFile(device, os.O_RDONLY|unix.O_DIRECT, 0)
	if err != nil {
		return "", err
	}
	defer backing.Close()
	control, err := os.Open("/dev/loop-control")
	if err != nil {
		return "", fmt.Errorf("%w: run modprobe loop", err)
	}
	defer control.Close()
	config := unix.LoopConfig{Fd: uint32(backing.Fd()), Size: uint32(sectorSize)}
	config.Info.Flags = unix.LO_FLAGS_READ_ONLY | unix.LO_FLAGS_DIRECT_IO
	for try := 1; ; try++ {
		index, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
		if err != nil {
			return "", fmt.Errorf("find a free loop device: %w", err)
		}
		loop := fmt.Sprintf("/dev/loop%d", index)
		err = controlLoop("configure", loop, func(fd int) error { return unix.IoctlLoopConfigure(fd, &config) })
		if !errors.Is(err, unix.EBUSY) || try == loopTries {
			return loop, err
		}
	}
}

// resizeLoop sets a loop device to the size of its backing file.
func resizeLoop(device string) error {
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
