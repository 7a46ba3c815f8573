package disk

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

// Detach ends a disk: it unmounts what Mount has mounted, has everything written, and lets
// go of the volume. It refuses with ErrInUse while somebody uses the disk, in a container,
// too. With force it does not, nor does it wait: what was not written is lost. So it is if
// another disk has taken the place of this one; the log tells that.
func (m *Machine) Detach(ctx context.Context, name string, force bool) error {
	if os.Geteuid() != 0 {
		return ErrNoRights
	}
	if force { // the holder of the lock may be waiting for the disk
		d, err := m.read(name)
		if err == nil {
			err = d.driver().disconnect(d)
		}
		if err != nil {
			return err
		}
	}
	r, err := m.open(ctx, name, false)
	if err != nil {
		return err
	}
	defer r.close()
	return m.detach(ctx, r, force)
}

func (m *Machine) detach(ctx context.Context, r *record, force bool) error {
	err := r.find()
	if err == nil && !force && r.disk.Reservation != "" {
		// Nothing is written any more for a disk that was replaced, which would be waited for.
		if _, err = m.reservation(ctx, r.disk); errors.Is(err, ErrReplaced) {
			err = cmp.Or(r.disk.driver().disconnect(r.disk), errEnded)
		}
	}
	switch {
	case force && r.disk.Mount != "":
		err = unix.Unmount(r.disk.Mount, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW)
		if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOENT) { // not mounted any more
			err = nil
		}
	case errors.Is(err, fs.ErrNotExist): // but what makes one may be there, if a process was killed that made or ended it
		err = r.disk.driver().disconnect(r.disk)
	case force:
		err = nil
	case err == nil:
		err = r.disk.end()
	case errors.Is(err, errEnded):
		if err = r.disk.leave(); err == nil {
			m.Log.Warn("another disk has taken its place: what it had not written is lost", "disk", r.disk.Name)
		}
	}
	if err != nil {
		return err
	}
	if err := unlink(r.disk); err != nil {
		return err
	}
	if err := m.letGo(ctx, r.disk); err != nil {
		return err
	}
	return r.remove()
}

// end ends the device of a disk that nobody uses.
func (d Disk) end() error {
	if d.Mount != "" {
		if err := d.leave(); err != nil {
			return err
		}
	}
	idle, err := d.idle()
	if err != nil {
		return err
	}
	defer idle.Close() // nobody can mount it meanwhile
	return d.driver().disconnect(d)
}

// leave unmounts a disk that nobody uses otherwise.
func (d Disk) leave() error {
	// What a container has of it hangs on no mount here. But the next one would get an empty
	// directory.
	users, err := d.users(true)
	if err == nil && len(users) > 0 {
		err = d.inUse(users)
	}
	if err != nil {
		return err
	}
	return d.unmount()
}
