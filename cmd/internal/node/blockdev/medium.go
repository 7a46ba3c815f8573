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
	case rotational == "0" && !s.mayRotate():
		return inventory.SSD
	case rotational == "1" && !s.hidesMedium():
		return inventory.HardDisk
	}
	return ""
}

// mayRotate reports whether a device that the kernel calls non-rotational may be stored on a hard disk.
// Loop devices, network devices, ZFS volumes and bcache are called so whatever holds their data.
func (s sysfs) mayRotate() bool {
	below := s.glob("slaves/*")
	if len(below) == 0 {
		return strings.Contains(string(s), "/virtual/block/")
	}
	return slices.ContainsFunc(below, func(device sysfs) bool { return device.medium() != inventory.SSD })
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
