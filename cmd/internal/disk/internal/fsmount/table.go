// Package fsmount mounts and unmounts file systems. It also finds the mounts and the users of a device, in all mount
// namespaces.
package fsmount

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
)

// storedOn reports whether m mounts a file system that is stored on one of the devices.
func storedOn(m *mountinfo.Info, bs blockdevice.Devices) bool {
	if m.FSType == "btrfs" { // reports an anonymous device number; only the source names its device
		var stat unix.Stat_t
		return strings.HasPrefix(m.Source, "/dev/") && unix.Stat(m.Source, &stat) == nil && bs.Contain(uint64(stat.Rdev))
	}
	return bs.Contain(Superblock(m))
}

// Superblock returns the device number that all mounts of one file system share.
func Superblock(m *mountinfo.Info) uint64 { return unix.Mkdev(uint32(m.Major), uint32(m.Minor)) }

// HasOption reports whether a list of mount options has one, with any value.
func HasOption(options, option string) bool {
	return slices.ContainsFunc(strings.Split(options, ","), func(o string) bool {
		return o == option || strings.HasPrefix(o, option+"=")
	})
}

// Writable reports whether both a mount and its file system accept writes.
func Writable(m *mountinfo.Info) bool {
	return !HasOption(m.Options, "ro") && !HasOption(m.VFSOptions, "ro")
}

// A Table lists the mounts of one mount namespace, oldest first.
type Table []*mountinfo.Info

// OwnTable returns the mounts of this process's namespace.
func OwnTable() (Table, error) { return mountinfo.GetMounts(nil) }

// On returns the mounts of file systems that are stored on the devices.
func (t Table) On(devices blockdevice.Devices) (mounts Table) {
	for _, m := range t {
		if storedOn(m, devices) {
			mounts = append(mounts, m)
		}
	}
	return mounts
}

// At returns the topmost mount at a resolved path, or nil.
func (t Table) At(dir string) *mountinfo.Info {
	for _, m := range slices.Backward(t) {
		if m.Mountpoint == dir {
			return m
		}
	}
	return nil
}

// Covering returns a mount that hides own, at its mount point or at a directory above it, or nil.
func (t Table) Covering(own *mountinfo.Info) *mountinfo.Info {
	// The path to own leaves each of its ancestors at the mount point of the next one.
	exits := make(map[int]string)
	exit := own.Mountpoint
	for m := t.byID(own.ID); m != nil && exits[m.ID] == ""; m = t.byID(m.Parent) {
		exits[m.ID], exit = exit, m.Mountpoint
	}

	for _, m := range t {
		isAncestor := exits[m.ID] != ""
		if !isAncestor && strings.HasPrefix(exits[m.Parent]+"/", m.Mountpoint+"/") {
			return m
		}
	}
	return nil
}

// byID returns the mount with the given ID, or nil.
func (t Table) byID(id int) *mountinfo.Info {
	if i := slices.IndexFunc(t, func(m *mountinfo.Info) bool { return m.ID == id }); i >= 0 {
		return t[i]
	}
	return nil
}

// Recorded returns the mount at a path that was stored earlier, or nil. Version 0.2 recorded paths
// without resolving symbolic links.
func (t Table) Recorded(dir string) *mountinfo.Info {
	if m := t.At(dir); m != nil || dir == "" || len(t) == 0 {
		return m
	}
	return t.At(Resolve(dir))
}

// A mountSite is the directory that a mount covers, independent of the path that leads to it.
type mountSite struct {
	superblock uint64 // of the parent mount
	path       string // relative to the root of the parent's file system
}

// site returns the directory that m covers and m's parent mount. The parent is nil if it is
// outside the root directory of the process that t was read from.
func (t Table) site(m *mountinfo.Info) (mountSite, *mountinfo.Info) {
	parent := t.byID(m.Parent)
	if parent == nil {
		return mountSite{}, nil
	}
	below := strings.TrimPrefix(m.Mountpoint, parent.Mountpoint)
	return mountSite{Superblock(parent), filepath.Join(parent.Root, below)}, parent
}

// sameSite reports whether own, a mount in t, covers the same directory as m, a mount in other.
func (t Table) sameSite(own *mountinfo.Info, other Table, m *mountinfo.Info) bool {
	ownSite, ownParent := t.site(own)
	site, _ := other.site(m)
	return ownParent != nil && site == ownSite
}

// propagates reports whether unmounting own, a mount in t, also removes m, a mount in other.
// That holds if both cover the same directory and m's parent is a peer or slave of own's
// parent; see mount_namespaces(7). In case of doubt it returns true, and the caller finds the
// device busy after the unmount.
func (t Table) propagates(own *mountinfo.Info, other Table, m *mountinfo.Info) bool {
	if m.ID == own.ID {
		return true
	}
	ownSite, ownParent := t.site(own)
	site, parent := other.site(m)
	if ownParent == nil || parent == nil {
		return m.Mountpoint == own.Mountpoint
	}
	group := propagationTag(ownParent, "shared:")
	return site == ownSite && group != "" && (propagationTag(parent, "shared:") == group || propagationTag(parent, "master:") != "")
}

// propagationTag returns the optional mountinfo field with the given prefix, or "".
func propagationTag(m *mountinfo.Info, prefix string) string {
	for tag := range strings.FieldsSeq(m.Optional) {
		if strings.HasPrefix(tag, prefix) {
			return tag
		}
	}
	return ""
}

// Resolve returns the path under which the mount table shows dir. It works on the root of a failed file system.
func Resolve(dir string) string {
	if absolute, err := filepath.Abs(dir); err == nil {
		dir = absolute
	}
	if resolved, err := filepath.EvalSymlinks(dir); err == nil {
		return resolved
	}
	if target, err := os.Readlink(dir); err == nil {
		if !filepath.IsAbs(target) {
			target = filepath.Join(filepath.Dir(dir), target)
		}
		dir = target
	}
	if parent, err := filepath.EvalSymlinks(filepath.Dir(dir)); err == nil {
		return filepath.Join(parent, filepath.Base(dir))
	}
	return dir
}
