package blockdev

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/moby/sys/mountinfo"

	"github.com/localsnap/localsnap/chunkserver/inventory"
)

// MinSize is the size of the smallest device that has space for data beside a store's reserve and journal.
const MinSize = 1200 << 20

// Unused returns the physical devices that could become drives: they have no partitions, the kernel does
// not use them, and udev knows of no content. It opens no device, because the node's unit hides /dev. A
// listed device may therefore still hold data, or be open in a process.
func Unused() ([]inventory.UnusedDevice, error) {
	mounts, err := mountinfo.GetMounts(nil)
	if err != nil {
		return nil, err
	}
	return unusedBelow("/", mounts), nil
}

// unusedBelow implements Unused for the directories sys, proc and run in root.
func unusedBelow(root string, mounts []*mountinfo.Info) (unused []inventory.UnusedDevice) {
	sys := sysfs(filepath.Join(root, "sys"))
	swaps := strings.Fields(sysfs(root).read("proc/swaps"))
	// These entries also cover mounts in other namespaces, and the further devices of a btrfs.
	mounted := append(sys.glob("fs/*/*"), sys.glob("fs/btrfs/*/devices/*")...)
	for _, s := range sys.glob("block/*") {
		sectors, _ := strconv.ParseUint(s.read("size"), 10, 64) // 0 if the device has just been removed
		udev := sysfs(root).read("run/udev/data/b" + s.read("dev"))
		switch {
		case !s.physical(), sectors*sysfsSector < MinSize, s.read("ro") == "1", s.read("hidden") == "1":
		case len(s.partitions()) > 0, len(s.glob("holders/*")) > 0, slices.Contains(swaps, s.node()):
		case slices.ContainsFunc(mounts, func(m *mountinfo.Info) bool { return m.Source == s.node() }):
		case slices.ContainsFunc(mounted, func(m sysfs) bool { return m.node() == s.node() }):
		case strings.Contains(udev, "E:ID_FS_USAGE="), strings.Contains(udev, "E:ID_PART_TABLE_TYPE="):
		default:
			unused = append(unused, inventory.UnusedDevice{Hardware: s.hardware(), Size: sectors * sysfsSector, Medium: s.medium()})
		}
	}
	return unused
}

// physical reports whether s is a disk of this machine. Loop, NBD and device-mapper devices have no
// entry "device". Optical drives and Ceph images have one, so their names exclude them.
func (s sysfs) physical() bool {
	_, err := os.Stat(filepath.Join(string(s), "device"))
	return err == nil && !strings.HasPrefix(s.node(), "/dev/sr") && !strings.HasPrefix(s.node(), "/dev/rbd")
}
