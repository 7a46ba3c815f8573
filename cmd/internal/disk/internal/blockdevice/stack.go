package blockdevice

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"
)

// A Device is a disk's device, or a device layered on it.
type Device struct {
	name   string // such as nbd0p1
	number uint64
}

// Path returns the path of the device in /dev.
func (b Device) Path() string { return "/dev/" + b.name }

// Devices is a set of devices. In a stack, each precedes those on top of it.
type Devices []Device

// StackOn returns the named device followed by its partitions and by the device-mapper and RAID
// devices on top of them. It is empty if the device has just been removed.
func StackOn(name string) (Devices, error) {
	dir := "/sys/class/block/" + name
	text, err := os.ReadFile(dir + "/dev")
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var major, minor uint32
	if _, err := fmt.Sscanf(string(text), "%d:%d", &major, &minor); err != nil {
		return nil, fmt.Errorf("%s/dev: %w", dir, err)
	}
	stack := Devices{{name, unix.Mkdev(major, minor)}}
	for _, pattern := range []string{"/" + name + "p*", "/holders/*"} {
		above, _ := filepath.Glob(dir + pattern) // fails only for a malformed pattern
		for _, path := range above {
			more, err := StackOn(filepath.Base(path))
			if err != nil {
				return nil, err
			}
			stack = append(stack, more...)
		}
	}
	return stack, nil
}

// Contain reports whether one of the devices has a device number.
func (bs Devices) Contain(number uint64) bool {
	return slices.ContainsFunc(bs, func(b Device) bool { return b.number == number })
}

// EnsureNode creates the node of a device if it is missing. The /dev of a privileged container is a copy from the
// container's start, so it lacks the devices that the kernel has added since.
func EnsureNode(path string) error {
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	stack, err := StackOn(filepath.Base(path))
	if len(stack) == 0 {
		return err
	}

	if err := unix.Mknod(path, unix.S_IFBLK|0o600, int(stack[0].number)); err != nil && err != unix.EEXIST {
		return &fs.PathError{Op: "mknod", Path: path, Err: err}
	}
	return nil
}
