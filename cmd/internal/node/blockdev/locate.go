// Package blockdev examines this machine's block devices and mounts, and formats devices.
//
// It reads sysfs and the devices themselves, so it works without udev.
package blockdev

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/internal/quote"
)

// Location describes the file system that has a directory.
type Location struct {
	MountPoint string
	System     bool // it is the file system of / or /var
	BlockSize  int  // in bytes; 0 if unknown
	inventory.Hardware

	sysfs  sysfs
	fsType string
}

// Locate returns the file system that has, or would have, an absolute path. It needs no privileges, and
// blocks if the drive hangs.
func Locate(path string) (Location, error) {
	mounts, err := mountinfo.GetMounts(nil)
	if err != nil {
		return Location{}, err
	}
	m, err := mountOf(path, mounts)
	if err != nil {
		return Location{}, err
	}
	device := sysfsOf(uint32(m.Major), uint32(m.Minor))
	if m.FSType == "btrfs" { // has device numbers of its own
		number, _ := numberOf(m.Source) // 0 is no device
		device = sysfsOf(unix.Major(number), unix.Minor(number))
	}
	l := Location{MountPoint: m.Mountpoint, Hardware: device.bottom().hardware(), sysfs: device, fsType: m.FSType}
	l.Device = device.hardware().Device
	l.BlockSize = blockSize(m)
	if l.Device == "" && strings.HasPrefix(m.Source, "/dev/") { // the node's unit hides /dev
		l.Device = m.Source
	}
	for _, dir := range []string{"/", "/var"} {
		if system, err := mountOf(dir, mounts); err == nil && system.Major == m.Major && system.Minor == m.Minor {
			l.System = true
		}
	}
	return l, nil
}

// blockSize returns the block size of ext4, XFS or btrfs, and otherwise 0. Other file systems, such as ZFS, report
// only a preferred size of requests.
func blockSize(m *mountinfo.Info) int {
	var stat unix.Statfs_t
	hasBlocks := m.FSType == "ext4" || m.FSType == "xfs" || m.FSType == "btrfs"
	if !hasBlocks || unix.Statfs(m.Mountpoint, &stat) != nil {
		return 0
	}
	return int(stat.Bsize)
}

// Disk returns the path of the whole device that stores the file system, or "" if it has none.
func (l Location) Disk() string { return l.sysfs.bottom().hardware().Device }

// Mounted reports whether a file system is mounted at path, which need not exist.
func Mounted(path string) (bool, error) {
	mounted, err := mountinfo.Mounted(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return mounted, err
}

// mountOf returns the topmost mount that has, or would have, an absolute path.
func mountOf(path string, mounts []*mountinfo.Info) (*mountinfo.Info, error) {
	for ; ; path = filepath.Dir(path) {
		if resolved, err := filepath.EvalSymlinks(path); err == nil {
			path = resolved
		}
		mounted, err := Mounted(path)
		if err != nil {
			return nil, err
		}
		if mounted {
			break
		}
	}
	for _, m := range slices.Backward(mounts) {
		if m.Mountpoint == path {
			return m, nil
		}
	}
	return &mountinfo.Info{Mountpoint: path}, nil // the root of a chroot, or mounted just now
}

// A sysfs is the directory of a block device below /sys/devices, or empty for an unknown device.
type sysfs string

func sysfsOf(major, minor uint32) sysfs {
	return resolveSysfs(fmt.Sprintf("/sys/dev/block/%d:%d", major, minor))
}

func resolveSysfs(link string) sysfs {
	dir, _ := filepath.EvalSymlinks(link) // empty on an error
	return sysfs(dir)
}

// node returns the device's path below /dev.
func (s sysfs) node() string {
	return "/dev/" + strings.ReplaceAll(filepath.Base(string(s)), "!", "/")
}

// read returns an attribute, or "" if the device does not have it.
func (s sysfs) read(attribute string) string {
	if s == "" {
		return ""
	}
	text, _ := os.ReadFile(filepath.Join(string(s), attribute))
	return strings.TrimSpace(string(text))
}

// whole returns the device of which s is a partition, or s.
func (s sysfs) whole() sysfs {
	if s.read("partition") != "" {
		return sysfs(filepath.Dir(string(s)))
	}
	return s
}

func (s sysfs) hardware() inventory.Hardware {
	if s == "" {
		return inventory.Hardware{}
	}
	const vpdHeader = 4 // bytes before the serial number in a SCSI device's page 0x80
	whole := s.whole()
	page := whole.read("device/vpd_pg80")
	h := inventory.Hardware{
		Device: s.node(),
		Model:  printable(whole.read("device/model")),
		Serial: printable(cmp.Or(whole.read("serial"), whole.read("device/serial"), page[min(vpdHeader, len(page)):])),
	}
	if name := s.read("dm/name"); name != "" {
		h.Device = "/dev/mapper/" + printable(name)
	}
	return h
}

// printable returns the first visible characters of a text that a device has supplied.
func printable(text string) string {
	const longest = 64
	visible := slices.DeleteFunc([]rune(strings.ToValidUTF8(text, "")), func(r rune) bool { return !quote.Visible(r) })
	return strings.TrimSpace(string(visible[:min(longest, len(visible))]))
}
