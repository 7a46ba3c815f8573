package fsmount

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/internal/program"
)

// A namespace is a mount namespace as seen by one of its processes.
type namespace struct {
	process string // its directory in /proc; empty for this process
	mounts  Table
}

// namespaces returns all mount namespaces that have a process, this process's first.
func namespaces() ([]namespace, error) { return namespacesOf(processes()) }

// namespacesOf returns this process's mount namespace, and then those of some processes.
func namespacesOf(processes []string) ([]namespace, error) {
	table, err := OwnTable()
	if err != nil {
		return nil, err
	}
	own, err := os.Readlink("/proc/self/ns/mnt")
	if err != nil {
		return nil, err
	}
	all, seen := []namespace{{mounts: table}}, map[string]bool{own: true}
	for _, process := range processes {
		id, err := os.Readlink(process + "/ns/mnt")
		if err != nil || seen[id] {
			continue
		}
		f, err := os.Open(process + "/mountinfo")
		if err != nil { // the process has exited
			continue
		}
		table, err := mountinfo.GetMountsFromReader(f, nil)
		f.Close()
		if err == nil {
			all, seen[id] = append(all, namespace{process, table}), true
		}
	}
	return all, nil
}

// MountedElsewhere reports whether a process in another mount namespace has a mount of one of the devices. It ignores
// the processes whose program is selected by ignore.
func MountedElsewhere(devices blockdevice.Devices, ignore func(program string) bool) bool {
	others := slices.DeleteFunc(processes(), func(process string) bool { return ignore(program.NameOf(process)) })
	spaces, _ := namespacesOf(others) // empty without /proc

	return slices.ContainsFunc(spaces, func(n namespace) bool { return n.process != "" && len(n.mounts.On(devices)) > 0 })
}

// open opens the root directory of a mount. It fails if the path leads to another file system,
// because the mount is covered or gone.
func (n namespace) open(m *mountinfo.Info) (*os.File, error) {
	path := m.Mountpoint
	if n.process != "" {
		path = n.process + "/root" + path
	}
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	id, err := mountID(f)
	if opened := n.mounts.byID(id); err == nil && (opened == nil || Superblock(opened) != Superblock(m)) {
		err = fmt.Errorf("another file system covers %s", m.Mountpoint)
	}
	if err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// OpenRoot opens the root directory of m, a mount in this namespace. It fails if the path leads to another mount.
func OpenRoot(m *mountinfo.Info) (*os.File, error) {
	root, err := namespace{mounts: Table{m}}.open(m)
	if err != nil {
		return nil, err
	}

	// The kernel reuses the ID of a mount, so another file system may have replaced m since the caller has read the table.
	opened, err := Of(root)
	if err == nil && (opened == nil || Superblock(opened) != Superblock(m)) {
		err = fmt.Errorf("the file system at %s has been unmounted", m.Mountpoint)
	}
	if err != nil {
		root.Close()
		return nil, err
	}
	return root, nil
}

// mountID returns the ID of the mount through which a file was opened.
func mountID(f *os.File) (id int, err error) {
	info, err := os.ReadFile(fmt.Sprintf("/proc/self/fdinfo/%d", f.Fd()))
	if err != nil {
		return 0, err
	}
	_, field, _ := strings.Cut(string(info), "mnt_id:")
	_, err = fmt.Sscan(field, &id)
	return id, err
}

// Of returns the mount through which a file was opened, or nil if that has been unmounted.
func Of(f *os.File) (*mountinfo.Info, error) {
	id, err := mountID(f) // no other mount gets this ID while f is open
	if err != nil {
		return nil, err
	}
	table, err := OwnTable()
	return table.byID(id), err
}

// Reachable reports whether the mount point of m, a mount in this namespace, is a directory
// that no other file system covers.
func Reachable(m *mountinfo.Info) bool {
	table, err := OwnTable()
	if err != nil {
		return false
	}
	f, err := namespace{mounts: table}.open(m)
	return err == nil && f.Close() == nil
}

// OpenFileSystems opens one directory of each file system on the devices, in whichever mount
// namespace it is mounted. It also returns the devices on which it opened none.
func OpenFileSystems(devices blockdevice.Devices) ([]*os.File, blockdevice.Devices, error) {
	spaces, err := namespaces()
	if err != nil {
		return nil, nil, err
	}
	roots, unreached := make(map[uint64]*os.File), slices.Clone(devices) // roots by superblock
	for _, space := range spaces {
		for _, mount := range space.mounts.On(devices) {
			id := Superblock(mount)
			if roots[id] != nil {
				continue
			}
			if root, err := space.open(mount); err == nil { // else another mount may be reachable
				roots[id] = root
				unreached = slices.DeleteFunc(unreached, func(b blockdevice.Device) bool { return storedOn(mount, blockdevice.Devices{b}) })
			}
		}
	}
	return slices.Collect(maps.Values(roots)), unreached, nil
}

// HoldNamespace opens this process's mount namespace. A process that serves a disk's I/O must inherit the result.
//
// In a killed container, that process may be the last one of the namespace. The kernel would then unmount the disk
// before it closes the process's files, so the unmount would wait for replies from a dead process. The descriptor
// delays the unmount until the other files are closed.
func HoldNamespace() (*os.File, error) { return os.Open("/proc/self/ns/mnt") }
