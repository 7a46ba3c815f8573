package blockdev

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/inventory"
)

// Device is a block device.
type Device struct {
	Path string // of its node, without symbolic links
	Size int64  // bytes
	inventory.Hardware

	number uint64
	sysfs  sysfs
}

// sysfsSector is the unit of sizes in sysfs, in bytes. It does not depend on the device's sector size.
const sysfsSector = 512

// ErrNotDevice is the error of [Find] for a file that exists, but is not a block device.
var ErrNotDevice = errors.New("not a block device")

// Find returns the block device at path. It does not open it.
func Find(path string) (Device, error) {
	path, err := filepath.EvalSymlinks(path)
	if err != nil {
		return Device{}, err
	}
	number, ok := numberOf(path)
	if !ok {
		return Device{}, fmt.Errorf("%s: %w", path, ErrNotDevice)
	}
	s := sysfsOf(unix.Major(number), unix.Minor(number))
	sectors, err := strconv.ParseInt(s.read("size"), 10, 64)
	if err != nil {
		return Device{}, fmt.Errorf("%s: the kernel lists no such device in /sys/dev/block", path)
	}
	return Device{Path: path, Size: sectors * sysfsSector, Hardware: s.hardware(), number: number, sysfs: s}, nil
}

// numberOf returns the device number of a block device's node.
func numberOf(path string) (number uint64, ok bool) {
	var stat unix.Stat_t
	if unix.Stat(path, &stat) != nil || stat.Mode&unix.S_IFMT != unix.S_IFBLK {
		return 0, false
	}
	return uint64(stat.Rdev), true
}

// All returns the devices that have a node in /dev and are not empty.
func All() []Device {
	return findAll(sysfs("/sys/class/block").glob("*"))
}

// Partitions returns the partitions that the kernel knows, and that have a node in /dev.
func (d Device) Partitions() []Device { return findAll(d.sysfs.partitions()) }

func findAll(dirs []sysfs) (devices []Device) {
	for _, s := range dirs {
		if d, err := Find(s.node()); err == nil && d.sysfs == s && d.Size > 0 {
			devices = append(devices, d)
		}
	}
	return devices
}

// Is reports whether path is a node of the device.
func (d Device) Is(path string) bool {
	number, ok := numberOf(path)
	return ok && number == d.number
}

// Fingerprint returns a text that no other device has. It survives a reboot only if the device has a serial number.
func (d Device) Fingerprint() string {
	if d.Serial != "" {
		return fmt.Sprintln(d.Model, d.Serial, d.sysfs.whole().read("nsid"), d.sysfs.read("start"), d.Size)
	}
	boot := sysfs("/proc/sys/kernel/random").read("boot_id")
	return fmt.Sprintln(boot, d.number, d.sysfs.whole().read("diskseq"), d.Size)
}

// Attached reports whether the device is a volume that is attached as a disk, or is stored on one.
func (d Device) Attached() bool { return d.sysfs.attached() }

// Attached reports whether the file system is stored on a volume that is attached as a disk.
func (l Location) Attached() bool { return l.sysfs.attached() }

// attached takes every NBD device for a volume, because it cannot tell their servers apart.
func (s sysfs) attached() bool {
	if s == "" {
		return false
	}
	s = s.whole()
	if strings.HasPrefix(filepath.Base(string(s)), "nbd") {
		return true
	}
	if backing := s.read("loop/backing_file"); backing != "" {
		// See package disk. The path is shorter after a detach.
		if filepath.Base(backing) == "volume" && (backing == "/volume" || strings.Contains(backing, "/localsnap/disks/")) {
			return true
		}
		var stat unix.Stat_t
		if unix.Stat(backing, &stat) != nil {
			return false
		}
		below := cmp.Or(uint64(stat.Rdev), uint64(stat.Dev))
		return sysfsOf(unix.Major(below), unix.Minor(below)).attached()
	}
	return slices.ContainsFunc(s.glob("slaves/*"), sysfs.attached)
}

func (s sysfs) glob(pattern string) (found []sysfs) {
	links, _ := filepath.Glob(filepath.Join(string(s), pattern)) // fails only for a malformed pattern
	for _, link := range links {
		if dir := resolveSysfs(link); dir != "" {
			found = append(found, dir)
		}
	}
	return found
}

func (s sysfs) partitions() (found []sysfs) {
	for _, attribute := range s.glob("*/partition") {
		found = append(found, sysfs(filepath.Dir(string(attribute))))
	}
	return slices.DeleteFunc(found, func(p sysfs) bool { return filepath.Dir(string(p)) != string(s) })
}

// readAt reads n bytes of the device.
func (d Device) readAt(offset, n int64) ([]byte, error) {
	f, err := os.OpenFile(d.Path, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data := make([]byte, n)
	_, err = f.ReadAt(data, offset)
	return data, err
}
