package blockdev

import (
	"slices"
	"strings"

	"github.com/localsnap/localsnap/chunkserver/inventory"
)

// Medium returns inventory.HardDisk or inventory.SSD for the file system's device, or "" if that is unknown.
// It uses the kernel's flag queue/rotational only where that is reliable.
func (l Location) Medium() string { return l.sysfs.medium() }

func (s sysfs) medium() string {
	s = s.whole()
	flagged := map[string]string{"0": inventory.SSD, "1": inventory.HardDisk}[s.read("queue/rotational")]
	if members := s.glob("slaves/*"); len(members) > 0 {
		return stackedMedium(flagged, members)
	}
	switch {
	case s.emulated():
	case flagged == inventory.SSD && !s.pathHasAny(alwaysNonRotational):
		return inventory.SSD
	case flagged == inventory.HardDisk && s.showsDrive():
		return inventory.HardDisk
	}
	return ""
}

// stackedMedium returns the medium of a device that is built from others, as by md, device-mapper or bcache.
// It is unknown if the members differ, because one may be a cache of the other. It is also unknown if the
// device denies that its members rotate, as bcache does.
func stackedMedium(flagged string, members []sysfs) string {
	first := members[0].medium()
	mixed := slices.ContainsFunc(members[1:], func(m sysfs) bool { return m.medium() != first })
	if first == "" || mixed || first == inventory.HardDisk && flagged == inventory.SSD {
		return ""
	}
	return flagged
}

var (
	// alwaysNonRotational are parts of the paths of devices that the kernel calls non-rotational whatever
	// holds their data: loop devices, nbd and ZFS volumes, then Xen's disks and Ceph's.
	alwaysNonRotational = []string{"/virtual/block/", "/vbd-", "/rbd/"}

	// hypervisors are prefixes of the vendors and models of virtual disks. Their flag is a setting of the
	// virtual machine, or a constant.
	hypervisors = []string{"QEMU", "VMware", "VBOX", "Msft", "MSFT", "Virtual", "Google", "nvme_card-pd", "Amazon Elastic Block Store"}

	// driveVendors are the vendors that drives report if a controller passes them through. SATA drives report ATA.
	driveVendors = []string{"ATA", "SEAGATE", "WDC", "HGST", "HITACHI", "TOSHIBA"}
)

// emulated reports whether the device names a hypervisor or a cloud as its maker.
func (s sysfs) emulated() bool {
	vendor, model := s.read("device/vendor"), s.read("device/model")
	return slices.ContainsFunc(hypervisors, func(name string) bool {
		return strings.HasPrefix(vendor, name) || strings.HasPrefix(model, name)
	})
}

// showsDrive reports whether the kernel has queried the drive itself. Otherwise the flag is no evidence of a
// hard disk: the kernel calls a device rotational unless that says otherwise, and most virtio disks, USB
// bridges, RAID volumes and iSCSI targets do not.
func (s sysfs) showsDrive() bool {
	if s.pathHasAny([]string{"/virtio", "/usb"}) || s.read("device/model") == "LOGICAL VOLUME" { // Smart Array, which has SAS ports
		return false
	}
	return s.pathHasAny([]string{"/ata", "/end_device-"}) || slices.Contains(driveVendors, s.read("device/vendor"))
}

func (s sysfs) pathHasAny(parts []string) bool {
	return slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(string(s), part) })
}

// Volatile reports whether the device is in memory, and loses its content with the power.
func (d Device) Volatile() bool { return d.sysfs.volatile() }

// Volatile reports whether the file system is in memory, and loses its content with the power.
func (l Location) Volatile() bool {
	return l.fsType == "tmpfs" || l.fsType == "ramfs" || l.sysfs.volatile()
}

func (s sysfs) volatile() bool {
	return s.bottom().pathHasAny([]string{"/virtual/block/ram", "/virtual/block/zram"})
}
