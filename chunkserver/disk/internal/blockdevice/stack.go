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
