package blockdev

import (
	"slices"
	"strings"

	"github.com/localsnap/localsnap/internal/inventory"
)

// Medium returns inventory.HardDisk or inventory.SSD for the file system's device, or "" if that is unknown.
func (l Location) Medium() string { return l.sysfs.medium() }

func (s sysfs) medium() string {
	s = s.whole()
	switch rotational := s.read("queue/rotational"); {
	case rotational == "0":
		return inventory.SSD
	case rotational == "1" && !s.hidesMedium():
		return inventory.HardDisk
	}
	return ""
}

// hidesMedium reports whether the device is a virtual disk, is connected by USB, or is stored on such a
// device. The kernel calls those rotational unless they say otherwise, and most do not.
func (s sysfs) hidesMedium() bool {
	s = s.whole()
	onBus := func(bus string) bool { return strings.Contains(string(s), bus) }
	return slices.ContainsFunc([]string{"/virtio", "/vbd-", "/usb"}, onBus) ||
		slices.Contains([]string{"QEMU", "VMware", "Msft", "VBOX"}, s.read("device/vendor")) ||
		slices.ContainsFunc(s.glob("slaves/*"), sysfs.hidesMedium)
}
