package fsmount

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/internal/program"
)

// A UserSearch looks for the mounts and processes that keep some devices busy.
type UserSearch struct {
	Devices blockdevice.Devices
	// Dir has the caller's own mount. That does not count, and neither do the copies that its unmount would remove.
	Dir string
	// IgnoreCopies also omits the other copies of that mount in other namespaces.
	IgnoreCopies bool
	// IgnoreLeftovers omits all mounts in other namespaces once Dir is unmounted. Nothing then shows which are copies.
	IgnoreLeftovers bool
	// IgnoreProgram selects the programs that have a device open without using it.
	IgnoreProgram func(name string) bool
	// Limit is the number of users from which on no further process is examined.
	Limit int
}

// Run describes the users. Mounts in other namespaces are returned separately.
func (s UserSearch) Run() (users, foreign []string, err error) {
	spaces, err := namespaces()
	if err != nil {
		return nil, nil, err
	}
	here := spaces[0].mounts
	own := here.On(s.Devices).Recorded(s.Dir)

	var mounts Table
	for _, space := range spaces {
		for _, m := range space.mounts.On(s.Devices) {
			mounts = append(mounts, m)
			switch {
			case own != nil && here.propagates(own, space.mounts, m):
			case own != nil && s.IgnoreCopies && space.process != "" && here.sameSite(own, space.mounts, m):
			case space.process == "":
				users = append(users, "a mount at "+m.Mountpoint)
			case own == nil && s.IgnoreLeftovers:
			default:
				foreign = append(foreign, fmt.Sprintf("a mount at %s in the mount namespace of %s", m.Mountpoint, describe(space.process)))
			}
		}
	}

	self := "/proc/" + strconv.Itoa(os.Getpid())
	for _, process := range processes() {
		examined := len(users) < s.Limit && process != self
		if examined && hasOpen(process, s.Devices, mounts) && !s.IgnoreProgram(program.NameOf(process)) {
			users = append(users, describe(process))
		}
	}
	return users, foreign, nil
}

// processes returns the /proc directories of all processes.
func processes() []string {
	all, _ := filepath.Glob("/proc/[0-9]*") // fails only for a malformed pattern
	return all
}

func describe(process string) string {
	return fmt.Sprintf("process %s (%s)", filepath.Base(process), program.NameOf(process))
}

// hasOpen reports whether a process has one of the devices open, or a file on one of them.
// Files on btrfs have anonymous device numbers and are recognized by their mount instead.
func hasOpen(process string, devices blockdevice.Devices, mounts Table) bool {
	files, _ := filepath.Glob(process + "/fd/*") // empty if the process has exited
	return slices.ContainsFunc(append(files, process+"/cwd", process+"/root", process+"/exe"), func(file string) bool {
		// AT_STATX_DONT_SYNC uses cached attributes. A plain stat of a file on an unresponsive
		// NFS or FUSE server would block indefinitely.
		var stat unix.Statx_t
		if unix.Statx(unix.AT_FDCWD, file, unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE|unix.STATX_MNT_ID, &stat) != nil {
			return false
		}
		return devices.Contain(unix.Mkdev(stat.Dev_major, stat.Dev_minor)) ||
			stat.Mode&unix.S_IFMT == unix.S_IFBLK && devices.Contain(unix.Mkdev(stat.Rdev_major, stat.Rdev_minor)) ||
			stat.Mask&unix.STATX_MNT_ID != 0 && mounts.byID(int(stat.Mnt_id)) != nil
	})
}
