package disk

import (
	"golang.org/x/sys/unix"
)

// Block devices belong to the host. If the programs that serve a disk die with their container, its device would stay
// on the host until the next reboot. So the kernel is told to remove such a device at its last close, and a keeper
// (keeper.go) holds the device open for as long as the container lives.

// hostPIDNamespace is PROC_PID_INIT_INO, the inode of the initial PID namespace.
const hostPIDNamespace = 0xeffffffc

// diesWithContainer reports whether a new device of the disk depends on programs that run in a container.
func (m *Machine) diesWithContainer(d Disk) bool {
	var namespace unix.Stat_t
	if unix.Stat("/proc/self/ns/pid", &namespace) != nil || namespace.Ino == hostPIDNamespace {
		return false
	}

	needsPrograms := d.Fuse || d.Remote != nil
	return needsPrograms && !m.Container // the programs of such a Machine leave their container
}

// removeAtLastClose makes the kernel remove the disk's devices when they are neither open nor mounted.
func (d Disk) removeAtLastClose() error {
	if d.Encrypted {
		if err := d.removeMapping(unix.DM_DEFERRED_REMOVE); err != nil {
			return err
		}
	}

	return d.transport().removeAtLastClose(d)
}
