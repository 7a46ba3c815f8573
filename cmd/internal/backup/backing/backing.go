// Package backing finds the block devices that store a directory.
package backing

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

// Devices is a set of block devices, by their directories in /sys.
type Devices map[string]bool

// Of returns the devices that store a directory. It looks below partitions, device-mapper and RAID devices, and loop
// devices. The set is empty for a network share, and for a directory that does not exist.
func Of(dir string) Devices {
	found := make(Devices)
	found.addFileSystem(dir)
	return found
}

// Contain reports whether the set has the device at a path such as /dev/nbd0.
func (d Devices) Contain(device string) bool { return d[sysDirOfNode(device)] }

// addFileSystem adds the devices of the file system that a path is on.
func (d Devices) addFileSystem(path string) {
	var stat unix.Stat_t
	if unix.Stat(path, &stat) != nil {
		return
	}
	if dir := sysDir(stat.Dev); dir != "" {
		d.add(dir)
		return
	}
	d.add(sysDirOfNode(mountSource(path))) // btrfs reports a number that belongs to no device
}

// add adds a device and those below it.
func (d Devices) add(dir string) {
	if dir == "" || d[dir] {
		return
	}
	d[dir] = true

	if _, err := os.Stat(filepath.Join(dir, "partition")); err == nil {
		d.add(filepath.Dir(dir))
	}
	lower, _ := filepath.Glob(filepath.Join(dir, "slaves", "*")) // fails only for a malformed pattern
	for _, link := range lower {
		d.add(resolve(link))
	}
	if text, err := os.ReadFile(filepath.Join(dir, "loop", "backing_file")); err == nil {
		file := strings.TrimSuffix(string(text), "\n")
		d.add(sysDirOfNode(file))
		d.addFileSystem(file)
	}
}

// mountSource returns the source of the mount that a path is on, or "".
func mountSource(path string) (source string) {
	mounts, _ := mountinfo.GetMounts(mountinfo.ParentsFilter(resolve(path) + "/")) // without /proc, the source is unknown
	longest := 0
	for _, m := range mounts {
		contains := strings.HasPrefix(resolve(path)+"/", strings.TrimSuffix(m.Mountpoint, "/")+"/")
		if contains && len(m.Mountpoint) >= longest { // a later mount covers an earlier one
			source, longest = m.Source, len(m.Mountpoint)
		}
	}
	return source
}

// sysDirOfNode returns the directory in /sys of the block device at a path, or "" if it is none.
func sysDirOfNode(path string) string {
	var stat unix.Stat_t
	if unix.Stat(path, &stat) != nil || stat.Mode&unix.S_IFMT != unix.S_IFBLK {
		return ""
	}
	return sysDir(stat.Rdev)
}

func sysDir(number uint64) string {
	return resolve(fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(number), unix.Minor(number)))
}

// resolve follows symbolic links. It returns "" for a path that does not exist.
func resolve(path string) string {
	resolved, _ := filepath.EvalSymlinks(path)
	return resolved
}
