package disk

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/keeper"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/loopdevice"
	"github.com/localsnap/localsnap/internal/sleep"
)

// maxUsers limits how many users of a disk an error names.
const maxUsers = 5

func (d Disk) inUse(users ...string) error {
	return fmt.Errorf("%s is %w by %s", d.Volume, ErrInUse, strings.Join(users[:min(len(users), maxUsers)], ", "))
}

// checkUnused returns ErrInUse, naming the users, if the disk is mounted in any namespace or
// another process has the disk or a file on it open. The mount that Mount created does not
// count, and neither do its copies that an unmount propagates to or removeCopies removes.
//
// A container that is starting has a copy of every mount of the machine until it changes its
// root, so mounts in other namespaces get a moment to disappear. Programs such as udev and mount
// open devices briefly to probe them, so any other user must be seen twice in a row.
func (d Disk) checkUnused(ctx context.Context) error {
	var previous []string
	for try := 1; ; try++ {
		users, foreign, err := d.users()
		if err != nil || len(users)+len(foreign) == 0 {
			return err
		}
		lasting := slices.ContainsFunc(users, func(user string) bool { return slices.Contains(previous, user) })
		if lasting || try == busyTries || sleep.For(ctx, busyPause) != nil {
			return d.inUse(append(foreign, users...)...)
		}
		previous = users
	}
}

// Idle reports whether no disk is mounted or open, and then flushes their devices. The gateway can
// stop after that without a loss of data.
func (m *Machine) Idle() (bool, error) {
	disks, err := m.Disks()
	if err != nil {
		return false, err
	}
	disks = slices.DeleteFunc(disks, func(d Disk) bool { return !d.works() })
	for _, d := range disks {
		if d.At != "" {
			return false, nil
		}
		users, foreign, err := d.users()
		if err != nil || len(users)+len(foreign) > 0 {
			return false, err
		}
	}
	for _, d := range disks {
		if err := blockdevice.Sync(d.Device); err != nil {
			return false, err
		}
	}
	return true, nil
}

// users describes the disk's users. Mounts in other namespaces are returned separately.
func (d Disk) users() (users, foreign []string, err error) {
	devices, err := d.stack()
	if err != nil {
		return nil, nil, err
	}
	for _, name := range loopdevice.ReadOnlyOf(d.Device) {
		more, err := blockdevice.StackOn(name)
		if err != nil {
			return nil, nil, err
		}
		devices = append(devices, more...)
	}
	return d.host().users(fsmount.UserSearch{
		Devices: devices, Dir: d.Mount, Limit: maxUsers,
		IgnoreCopies: d.staged || d.awaitsCopies, IgnoreLeftovers: d.awaitsCopies, IgnoreProgram: d.isHelper,
	})
}

// explainBusy returns ErrInUse for a disk that the kernel reports as busy, although checkUnused finds no user.
func (d Disk) explainBusy() error {
	if err := d.checkNoHolders(); err != nil {
		return err
	}
	if _, own, _ := d.mounts(); own != nil {
		if users := fsmount.IndirectUsers(own); len(users) > 0 {
			return d.inUse(users...)
		}
	}
	return d.inUse("the kernel, perhaps for swap, another device, a mount below it or a mount in a namespace that /proc does not show")
}

// isHelper reports whether a program has the disk open without using it. A losetup that has lost the race for a free
// loop device keeps that device open until it retries.
func (d Disk) isHelper(name string) bool {
	return name == keeper.ProcessName || d.Fuse && name == "losetup"
}

// checkNoHolders returns ErrInUse, with the commands that release the disk, if another device is built on it.
func (d Disk) checkNoHolders() error {
	stack, err := d.stack()
	if len(stack) == 0 {
		return err
	}

	subsystems, commands := blockdevice.Holders(stack)
	if len(commands) == 0 {
		return nil
	}
	return fmt.Errorf("%w on this machine (if the disk belongs to a guest, hide it as docs/use/disks.md describes; to release it, run: %s)",
		d.inUse(subsystems...), strings.Join(commands, " && "))
}
