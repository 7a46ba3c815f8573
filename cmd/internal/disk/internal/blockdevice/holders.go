package blockdevice

import (
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/internal/quote"
)

// maxHolders limits how many holders an error names. The next attempt names the rest.
const maxHolders = 16

// A holder is a device-mapper or RAID device on top of a disk. It keeps the disk busy even if it is not
// open. A host creates one by itself when it finds a guest's volume group or array on the disk.
type holder struct {
	subsystem string
	stop      string // a shell command
}

// Holders returns the subsystems that hold the first device of a stack, and the shell commands that release it.
func Holders(stack Devices) (subsystems, commands []string) {
	for _, b := range slices.Backward(stack[1:]) { // a device must stop before those below it
		h, ok := b.asHolder()
		if ok && len(commands) < maxHolders && !slices.Contains(commands, h.stop) {
			subsystems = append(subsystems, h.subsystem)
			commands = append(commands, h.stop)
		}
	}
	slices.Sort(subsystems)
	return slices.Compact(subsystems), commands
}

// asHolder describes a device, unless it is a partition or has just been removed.
func (b Device) asHolder() (holder, bool) {
	if b.attribute("md/array_state") != "" {
		return holder{"RAID", "mdadm --stop " + quote.Argument(b.Path())}, true
	}
	// vgchange would not do: the host may have a volume group of the same name, or a filter may hide the disk by now.
	name := b.attribute("dm/name")
	h := holder{"device-mapper", "dmsetup remove " + quote.Argument(name)}
	if strings.HasPrefix(b.attribute("dm/uuid"), "LVM-") {
		h.subsystem = "LVM"
	}
	return h, name != ""
}

// attribute returns a sysfs attribute of the device, or "" if it has none of that name.
func (b Device) attribute(name string) string {
	text, _ := os.ReadFile("/sys/class/block/" + b.name + "/" + name)
	return strings.TrimSpace(string(text))
}

// SyncHolder flushes a file system through its device, and reports whether anything holds the
// device exclusively, as a file system does. No path leads to a file system that is covered,
// lazily unmounted, or mounted only in a namespace without a visible process.
func (b Device) SyncHolder() (held bool, err error) {
	if stack, err := StackOn(b.name); len(stack) != 1 { // gone, or held by the devices on top of it
		return false, err
	}
	f, err := os.OpenFile(b.Path(), os.O_RDONLY|unix.O_EXCL, 0)
	switch {
	case err == nil:
		return false, f.Close()
	case errors.Is(err, fs.ErrNotExist): // a container's /dev may lack the node
		return false, nil
	case !errors.Is(err, unix.EBUSY):
		return false, err
	}
	if f, err = os.Open(b.Path()); err != nil {
		return true, err
	}
	defer f.Close()
	// BLKFLSBUF syncs the device's file system, except btrfs on older kernels.
	if err := unix.IoctlSetInt(int(f.Fd()), unix.BLKFLSBUF, 0); err != nil {
		return true, &fs.PathError{Op: "flush", Path: b.Path(), Err: err}
	}
	return true, f.Sync()
}
