package disk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/internal/sleep"
)

// A clone of a machine has the records of the original's disks. It must neither use their reservations
// nor release them. A record without a device looks the same after a reboot, so each record stores
// where it was written.

// origin identifies the machine and the directory in which a record was written. A field is zero if
// it is unknown, as in the records of older versions.
type origin struct {
	Hardware string `json:",omitempty"` // a hypervisor assigns a new UUID to a clone
	System   string `json:",omitempty"` // see machine-id(5)
	Inode    uint64 `json:",omitempty"` // of the record's directory; a copy of the files has another
	Boot     string `json:",omitempty"`
}

// storedDisk is the content of a record's file.
type storedDisk struct {
	Disk
	Origin origin `json:",omitzero"`
}

// originOf returns the origin of a record that is written to dir now.
func originOf(dir string) origin {
	read := func(path string) string {
		text, _ := os.ReadFile(path)
		return strings.TrimSpace(string(text))
	}
	var stat unix.Stat_t
	_ = unix.Stat(dir, &stat)
	return origin{
		Hardware: read("/sys/class/dmi/id/product_uuid"), System: read("/etc/machine-id"), Inode: stat.Ino,
		Boot: read("/proc/sys/kernel/random/boot_id"),
	}
}

// differ reports whether two values are both known and not equal.
func differ[T comparable](a, b T) bool {
	var unknown T
	return a != unknown && b != unknown && a != b
}

// copied reports whether a record in dir is a copy of another machine's. One that has a device here
// never is.
func (s storedDisk) copied(dir string) bool {
	here := originOf(dir)
	if !differ(s.Origin.Hardware, here.Hardware) && !differ(s.Origin.System, here.System) && !differ(s.Origin.Inode, here.Inode) {
		return false
	}
	_, err := s.driver().find(s.Disk)
	return errors.Is(err, blockdevice.ErrMissing)
}

// errElsewhere means that another machine has a disk's reservation open.
var errElsewhere = fmt.Errorf("%w by another machine with the same record", ErrInUse)

// checkNotElsewhere returns errElsewhere if the reservation of a disk without a device stays open,
// although the record predates this boot. That reveals a clone that has kept the original's identity.
// After a reboot, the attachment ends within seconds.
func (m *Machine) checkNotElsewhere(ctx context.Context, r *record) error {
	dir := r.dir.Name()
	stored, err := readStored(dir)
	if errors.Is(err, os.ErrNotExist) { // an attach has failed before it wrote the record
		return nil
	}
	if err != nil || stored.Reservation == "" || stored.Origin.Boot == originOf(dir).Boot {
		return err
	}
	patience, cancel := context.WithTimeout(ctx, m.timeout())
	defer cancel()
	for {
		open, err := m.isOpen(ctx, stored.Disk)
		if err != nil || !open {
			return err
		}
		if sleep.For(patience, retryPause) != nil {
			return fmt.Errorf("%s is %w: if this machine is a clone, run localsnap detach --force, which then removes only the record", stored.Volume, errElsewhere)
		}
	}
}

// isOpen reports whether a connected gateway serves the reservation of a disk.
func (m *Machine) isOpen(ctx context.Context, d Disk) (bool, error) {
	reserved, err := m.reservation(ctx, d)
	if errors.Is(err, ErrReplaced) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	reply, err := call(ctx, m, m.API.GetAttachments, client.VolumeAttachmentsRequest{User: m.User, File: reserved.File})
	return slices.ContainsFunc(reply.Attachments, func(a client.Attachment) bool { return a.Reservation == d.Reservation && a.Connected }), err
}
