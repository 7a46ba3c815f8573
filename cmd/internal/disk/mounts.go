package disk

import (
	"fmt"
	"path/filepath"

	"github.com/moby/sys/mountinfo"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
)

// stack returns the disk's device, and the devices on top of it.
func (d Disk) stack() (blockdevice.Devices, error) {
	return blockdevice.StackOn(filepath.Base(d.Device))
}

// mounts returns the mounts of the disk's whole device in this mount namespace. Of these, own
// is the one that Mount created, or nil.
func (d Disk) mounts() (all fsmount.Table, own *mountinfo.Info, err error) {
	return d.host().mounts(d)
}

// mountToUndo returns the mount point that Mount created, or "" if the disk is not mounted
// there. The error is ErrInUse if unmounting that path would unmount another file system.
func (d Disk) mountToUndo() (string, error) {
	_, own, err := d.mounts()
	if own == nil {
		return "", err
	}
	table, err := fsmount.OwnTable()
	if err != nil {
		return "", err
	}
	if top := table.At(own.Mountpoint); top != nil && fsmount.Superblock(top) != fsmount.Superblock(own) {
		return "", d.coveredBy(top)
	}
	return own.Mountpoint, nil
}

func (d Disk) coveredBy(top *mountinfo.Info) error {
	return d.inUse(fmt.Sprintf("%s, which is mounted over it at %s", top.Source, top.Mountpoint))
}
