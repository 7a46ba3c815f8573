package blockdev

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/internal/sleep"
)

// probeTime is how long a device may stay open before it counts as in use. udev opens devices briefly.
const probeTime = time.Second

// family returns the sysfs directories of the device and its partitions.
func (d Device) family() []sysfs { return append(d.sysfs.partitions(), d.sysfs) }

// overlaps reports whether path is a node of the device or of one of its partitions.
func (d Device) overlaps(path string) bool {
	number, ok := numberOf(path)
	return ok && slices.Contains(d.family(), sysfsOf(unix.Major(number), unix.Minor(number)))
}

// MountPoints returns where the device or its partitions are mounted in this mount namespace.
func (d Device) MountPoints() (points []string, err error) {
	mounts, err := mountinfo.GetMounts(nil)
	family := d.family()
	for _, m := range mounts {
		if slices.Contains(family, sysfsOf(uint32(m.Major), uint32(m.Minor))) || m.FSType == "btrfs" && d.overlaps(m.Source) {
			points = append(points, m.Mountpoint)
		}
	}
	return points, err
}

// CheckUnused returns an error if the device or one of its partitions is mounted, part of another device,
// or open.
func (d Device) CheckUnused(ctx context.Context) error {
	points, err := d.MountPoints()
	if err != nil {
		return err
	}
	if len(points) > 0 {
		return fmt.Errorf("%s is mounted at %s: unmount it, or name another device", d.Path, points[0])
	}
	if holder := d.holder(); holder != "" {
		return fmt.Errorf("%s is part of %s: stop that device, or name another one", d.Path, holder.hardware().Device)
	}
	brief, cancel := context.WithTimeout(ctx, probeTime)
	defer cancel()
	_ = sleep.Until(brief, probeTime/10, func() (bool, error) { // err has the result
		err = d.checkClosed()
		return err == nil, nil
	})
	return err
}

// holder returns a device-mapper, RAID or loop device on top of the device, or "".
func (d Device) holder() sysfs {
	for _, s := range d.family() {
		if holders := s.glob("holders/*"); len(holders) > 0 {
			return holders[0]
		}
	}
	for _, loop := range sysfs("/sys/class/block").glob("loop*") {
		if backing := loop.read("loop/backing_file"); strings.HasPrefix(backing, "/dev/") && d.overlaps(backing) {
			return loop
		}
	}
	return ""
}

// checkClosed returns an error if the kernel or a process uses the device.
func (d Device) checkClosed() error {
	f, err := os.OpenFile(d.Path, os.O_RDONLY|os.O_EXCL, 0)
	if errors.Is(err, unix.EBUSY) {
		return fmt.Errorf("%s is in use, for example as swap or by a mount in a container: release it, or name another device", d.Path)
	}
	if err != nil {
		return err
	}
	f.Close()
	// QEMU and databases do not open a device exclusively.
	descriptors, _ := filepath.Glob("/proc/[0-9]*/fd/*") // fails only for a malformed pattern
	for _, fd := range descriptors {
		// Look at the name first, because a stat of another file could hang.
		if name, _ := os.Readlink(fd); strings.HasPrefix(name, "/dev/") && d.overlaps(fd) {
			process := sysfs(filepath.Dir(filepath.Dir(fd)))
			return fmt.Errorf("%s is open in process %s (%s): stop it, or name another device", d.Path, filepath.Base(string(process)), printable(process.read("comm")))
		}
	}
	return nil
}
