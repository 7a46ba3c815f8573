package disk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
	"github.com/localsnap/localsnap/internal/sleep"
)

// Detach unmounts what Mount mounted, flushes the disk, removes its device and releases the
// volume. It returns ErrInUse while the disk is in use, in any mount namespace, and ErrFailed
// if the disk is unused but cannot be flushed.
//
// With force it neither checks for users nor flushes, so unwritten data is lost. Unwritten data
// is also lost if the disk's reservation has ended; Detach logs a warning then. The disk of a
// job is never flushed, and Detach discards its draft.
//
// With force, m.API may be nil. If the volume cannot be released, the disk stays without a device, and
// Detach fails. A disposable disk goes nevertheless, because its reservation expires.
func (m *Machine) Detach(ctx context.Context, name string, force bool) error {
	_, err := m.DetachAndTell(ctx, name, force)
	return err
}

// DetachAndTell is Detach for a caller that can report a loss. lost is set if the disk had been disconnected before it
// could be flushed, unless it is read-only, or its disposable clone has ended. Docker and Kubernetes would only repeat
// a call that fails.
func (m *Machine) DetachAndTell(ctx context.Context, name string, force bool) (lost bool, err error) {
	if !m.host().isRoot() {
		return false, ErrNoRights
	}
	d, err := m.Disk(name)
	if err == nil && d.kind().isJob() && !force {
		if err := d.checkDiscardable(ctx); err != nil {
			return false, err
		}
		force = true
	}
	if d.Cause != "" {
		m.log().Warn(fmt.Sprintf("discarding the failed disk of %s: %s", d.Volume, d.Cause))
	}

	if force {
		return false, m.detachByForce(ctx, name)
	}
	if err := m.reviveRelay(ctx, name); err != nil {
		return false, err
	}
	return m.lockAndDetach(ctx, name, false)
}

func (m *Machine) detachByForce(ctx context.Context, name string) error {
	if err := m.Disconnect(ctx, name); err != nil {
		return err
	}
	_, err := m.lockAndDetach(ctx, name, true)
	return err
}

func (m *Machine) lockAndDetach(ctx context.Context, name string, force bool) (lost bool, err error) {
	r, err := m.open(ctx, name, false)
	if err != nil {
		return false, err
	}
	defer r.close()

	if err := m.detach(ctx, r, force); err != nil || force {
		return false, err
	}
	return r.unflushed && m.hasLastingWrites(ctx, r.disk), nil
}

// Disconnect is the part of a forced Detach that needs no cluster. It fails the disk's I/O, and unmounts it.
// The reservation and the record stay until Detach.
func (m *Machine) Disconnect(ctx context.Context, name string) error {
	if !m.host().isRoot() {
		return ErrNoRights
	}
	d, err := m.read(name)
	if err != nil {
		return err
	}
	if err := d.cutOff(ctx); err != nil { // before locking: the lock's holder may be blocked in I/O on the disk
		return err
	}

	r, err := m.open(ctx, name, false)
	if errors.Is(err, ErrNotAttached) { // another job has removed the disconnected disk as an orphan
		return nil
	}
	if err != nil {
		return err
	}
	defer r.close()
	if err := r.find(); err != nil && !errors.Is(err, blockdevice.ErrEnded) { // Detach reports an error other than blockdevice.ErrMissing
		return nil
	}
	d = r.disk
	d.staged = m.Staging
	return d.removeByForce()
}

func (d Disk) removeByForce() error {
	return errors.Join(d.unmountLazily(), d.removeReadOnlyDevices(), d.driver().disconnect(d))
}

// works reports whether the disk has a device that has neither ended nor failed.
func (d Disk) works() bool { return d.Device != "" && !d.Ended && !d.Failed && d.Cause == "" }

// checkDiscardable returns ErrInUse if a working disk has users.
func (d Disk) checkDiscardable(ctx context.Context) error {
	if !d.works() {
		return nil
	}
	return d.checkUnused(ctx)
}

func (m *Machine) detach(ctx context.Context, r *record, force bool) error {
	err := r.find()
	if err == nil && !force && r.disk.Reservation != "" {
		// The gateway rejects a replaced disk, so flushing it would block.
		if _, err = m.reservation(ctx, r.disk); errors.Is(err, ErrReplaced) {
			r.disk.markFenced(m.dirOf(r.disk.Name))
			err = cmp.Or(r.disk.driver().disconnect(r.disk), blockdevice.ErrEnded)
		}
		if err == nil {
			err = r.disk.checkAdmitted(ctx)
		}
	}
	d := r.disk
	d.staged = m.Staging
	r.unflushed = errors.Is(err, blockdevice.ErrEnded) || d.wasFenced(m.dirOf(d.Name))
	switch {
	case errors.Is(err, blockdevice.ErrMissing): // a killed attach or detach may have left helper processes
		if err = d.driver().disconnect(d); err == nil && m.API != nil {
			err = m.checkNotElsewhere(ctx, r)
		}
		if force && errors.Is(err, errElsewhere) {
			return r.remove()
		}
	case err != nil && !errors.Is(err, blockdevice.ErrEnded):
	case force:
		err = d.removeByForce()
	case err == nil:
		err = d.removeUnlessGone(ctx)
	default:
		if err = d.unmount(ctx); err == nil {
			m.log().Warn(d.loss(), "disk", d.Name)
			err = errors.Join(d.removeReadOnlyDevices(), d.driver().disconnect(d))
		}
	}
	if err != nil {
		return err
	}
	d.stopKeeper(ctx)
	if err := d.stopRelay(ctx); err != nil {
		return err
	}
	if err := m.host().removeOverlay(d); err != nil {
		return err
	}
	if err := m.host().unlink(d); err != nil {
		return err
	}

	err = m.release(ctx, d)
	if err != nil && force && d.kind().isDisposable() {
		m.log().Warn("cannot release the volume, so it stays reserved until it expires", "volume", d.Volume, "err", err)
	} else if err != nil {
		return err
	}
	return r.remove()
}

// loss says why a disk that has ended cannot be flushed.
func (d Disk) loss() string {
	if d.kind().isDisposable() {
		return d.expiry()
	}
	return "the disk was disconnected, as after a takeover: unwritten data is lost"
}

// removeUnlessGone is removeDevice for a disk whose previous detach may have been killed.
//
// That detach may have told the kernel to remove the loop device at its last close. If another program has the device
// open for a moment, the device vanishes later, and any disk may then get its name. An open device cannot vanish. So
// removeUnlessGone opens the device first, and continues only if the disk still has it.
func (d Disk) removeUnlessGone(ctx context.Context) error {
	isLoopDevice := d.Fuse && !d.Encrypted
	if !isLoopDevice {
		return d.removeDevice(ctx, nil)
	}

	held, err := d.host().openDevice(d.Device, os.O_RDONLY)
	if err == nil {
		defer held.Close()
	}

	_, findErr := d.driver().find(d)
	isBeingRemoved := errors.Is(err, unix.ENXIO)
	if isBeingRemoved || errors.Is(findErr, blockdevice.ErrMissing) {
		// The loop device is gone, but the disk's nbdfuse and qemu-nbd still run.
		return d.driver().disconnect(d)
	}
	if err != nil {
		return err
	}
	return d.removeDevice(ctx, nil)
}

// removeDevice unmounts, flushes and disconnects a disk, unless it is in use. afterFlush may be nil. It runs
// while no user can mount the disk, and must succeed.
func (d Disk) removeDevice(ctx context.Context, afterFlush func(context.Context) error) error {
	if err := d.unmount(ctx); err != nil {
		return err
	}
	mode := os.O_RDWR
	if d.ReadOnly {
		mode = os.O_RDONLY
	}
	var f deviceFile
	err := d.whenIdle(ctx, func() (err error) {
		f, err = d.host().openDevice(d.Device, mode|unix.O_EXCL) // prevents a new mount until the device is gone
		return err
	})
	if err != nil {
		return err
	}
	defer f.Close()
	if err := d.checkUnused(ctx); err != nil { // O_EXCL ignores processes that merely have the device open
		return err
	}
	if !d.ReadOnly {
		if err := flushAtGateway(f); err != nil {
			return fmt.Errorf("%s: %w: %w", d.Volume, ErrFailed, err)
		}
	}
	if afterFlush != nil {
		if err := afterFlush(ctx); err != nil {
			return err
		}
	}
	if err := d.removeReadOnlyDevices(); err != nil {
		return err
	}
	if d.Encrypted && !d.isHeldByKeeper() { // a keeper has the mapping open, which then goes at its last close
		f.Close() // the kernel removes a mapping only if it is not open
		if err := d.whenIdle(ctx, func() error { return d.removeMapping(0) }); err != nil {
			return err
		}
	}
	return d.driver().disconnect(d)
}

// flushAtGateway flushes a device that has no other writer, and makes sure that a gateway confirms the flush.
// A relay may answer a flush itself, but never the second of two in a row.
func flushAtGateway(device deviceFile) error {
	if err := device.Sync(); err != nil {
		return err
	}
	return device.Sync()
}

// unmount flushes the file system and undoes Mount, unless the disk is in use.
func (d Disk) unmount(ctx context.Context) error {
	d.removeCopies() // after an interrupted unmount
	// A container's bind mount would survive the unmount, but the next container would get an
	// empty directory.
	err := d.checkUnused(ctx)
	d.syncFileSystem() // also if it is in use: the caller's own writes are complete
	if err != nil {
		return err
	}
	dir, err := d.mountToUndo()
	if dir == "" {
		return err
	}
	defer d.removeCopies()
	return d.whenIdle(ctx, func() error { return d.host().unmount(dir, 0) })
}

// removeCopies unmounts the copies of a staged disk's mount in other namespaces, by replacing the
// directory that they cover; see mount_namespaces(7). It has no effect while the directory is a mount
// point in this namespace, or has files. The copies then count as users.
func (d Disk) removeCopies() {
	if !d.staged {
		return
	}
	info, err := os.Lstat(d.Mount)
	if err == nil && unix.Rmdir(d.Mount) == nil {
		_ = os.Mkdir(d.Mount, info.Mode().Perm()) // Mount would create it too
	}
}

// syncFileSystem flushes the file system that Mount mounted. Unmounting does not flush it while
// another mount namespace has a copy of the mount. Errors are ignored so that a failed disk can
// be unmounted; flushing its device reports the failure.
func (d Disk) syncFileSystem() {
	_ = d.withRoot(unix.Syncfs)
}

var errNotMounted = errors.New("the disk is not mounted")

// withRoot calls do with a descriptor of the mount that Mount has created. It fails without that call if the mount is
// gone, or if another file system covers it.
func (d Disk) withRoot(do func(root int) error) error {
	_, own, err := d.mounts()
	if own == nil {
		return cmp.Or(err, errNotMounted)
	}

	root, err := fsmount.OpenRoot(own)
	if err != nil {
		return err
	}
	defer root.Close()
	return do(int(root.Fd()))
}

// unmountLazily undoes Mount even if the disk is in use. It leaves the mount alone if another
// file system covers it.
func (d Disk) unmountLazily() error {
	dir, err := d.mountToUndo()
	if errors.Is(err, ErrInUse) {
		return nil
	}
	if dir == "" {
		return err
	}
	defer d.removeCopies()
	return d.host().unmount(dir, unix.MNT_DETACH)
}

// A device can be busy for a moment without a user to name, for example while udev probes it.
const (
	busyTries = 20
	busyPause = 100 * time.Millisecond
)

// whenIdle calls do and retries it briefly while it fails with EBUSY. If the disk has a user or
// stays busy, the error is ErrInUse.
func (d Disk) whenIdle(ctx context.Context, do func() error) error {
	for range busyTries {
		if err := do(); !errors.Is(err, unix.EBUSY) {
			return err
		}
		if err := cmp.Or(d.checkUnused(ctx), sleep.For(ctx, busyPause)); err != nil {
			return err
		}
	}
	return d.explainBusy()
}
