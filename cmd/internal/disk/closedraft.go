package disk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/ext4"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/keeper"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// copyPause is the interval between two searches for copies of a mount.
	copyPause = 250 * time.Millisecond
	// minCopyWait outlasts the copy that each container has while it starts. Only a longer wait is logged.
	minCopyWait = 2 * time.Second
)

// A retryableError has ended a save, but has left the draft mounted and watched.
type retryableError struct{ error }

// A draftCloser removes the device of a draft for a save.
type draftCloser struct {
	machine  *Machine
	disk     Disk
	stall    stallWatch
	copyWait time.Duration // the remainder of SaveOptions.CopyWait
	trimErr  error         // why the draft may still have the content of deleted files
}

// closeDraft removes the device of a draft. It succeeds only if the cluster has all that was written to the device.
// A failed trim does not end it, because only the cluster knows whether the image will have guests.
func (m *Machine) closeDraft(ctx context.Context, name string, o SaveOptions) (trimErr, err error) {
	d, err := m.Disk(name)
	switch {
	case err != nil:
		return nil, err
	case d.Device == "":
		return nil, errDeviceGone
	}

	d.awaitsCopies = true
	c := &draftCloser{machine: m, disk: d, stall: stallWatch{limit: o.StallLimit}, copyWait: o.CopyWait}
	err = c.stall.run(ctx, d, c.close)
	return c.trimErr, err
}

func (c *draftCloser) close(ctx context.Context) error {
	d := c.disk
	if !d.works() {
		return d.explainFailure(ctx)
	}

	trimsUnmounted := d.hasMountedExt4()
	if !trimsUnmounted {
		c.trimErr = d.trimMounted()
	}

	if err := c.unmountAndFlush(ctx); err != nil {
		return err
	}
	if trimsUnmounted {
		c.trimErr = c.trimExt4(ctx)
	}

	// The relay may have answered the flush so far. removeDevice fails unless a gateway confirms another one.
	return d.removeDevice(ctx, c.upload)
}

// unmountAndFlush ends the draft's file system. It fails unless all writes have succeeded.
func (c *draftCloser) unmountAndFlush(ctx context.Context) error {
	d := c.disk
	if err := c.awaitUnused(ctx); errors.Is(err, ErrInUse) {
		return retryableError{err}
	} else if err != nil {
		return err
	}

	// This descriptor sees the errors of the writes that the unmount causes, which umount(2) does not report.
	device, err := d.host().openDevice(d.Device, os.O_RDONLY)
	if err != nil {
		return err
	}
	defer device.Close()
	if err := c.unmount(ctx); err != nil {
		return err
	}
	if err := c.awaitCopies(ctx, c.checkReleased); err != nil {
		return err
	}
	if err := device.Sync(); err != nil {
		return fmt.Errorf("the flush has failed: %w", err)
	}
	device.Close()

	// A stored cause means that the keeper has shut the file system down, which not every kernel's syncfs reports.
	return cmp.Or(d.storedCause(), d.checkNoNewErrors())
}

// explainFailure says why a draft has stopped working.
func (d Disk) explainFailure(ctx context.Context) error {
	verdict := d.askKeeper(ctx, keeper.SyncMount)
	if d.Failed && !d.Ended && !d.writesLocally() { // the keeper has not ended them
		return errHelperExited
	}
	return cmp.Or(verdict, errDisconnected)
}

// awaitUnused returns ErrInUse if the draft should stay mounted for another try.
func (c *draftCloser) awaitUnused(ctx context.Context) error {
	// A transient disk gets no other try. It waits after its unmount, when new sandboxes can no longer copy the mount.
	if !c.disk.Transient {
		if err := c.awaitCopies(ctx, c.checkNoCopies); err != nil {
			return err
		}
	}
	return c.disk.checkUncovered()
}

// awaitCopies repeats check while that returns ErrInUse, unless the disk has other users than copies of its mount.
func (c *draftCloser) awaitCopies(ctx context.Context, check func() error) error {
	d := c.disk
	deadline := time.Now().Add(max(c.copyWait, minCopyWait))
	defer func() { c.copyWait = time.Until(deadline) }()

	for waited := time.Duration(0); ; waited += copyPause {
		c.stall.excuse()
		busy := check()
		if !errors.Is(busy, ErrInUse) || time.Now().After(deadline) {
			return busy
		}
		if _, err := d.driver().find(d); err != nil {
			return d.explainFailure(ctx)
		}
		if err := d.checkUnused(ctx); err != nil {
			return err
		}

		if waited == minCopyWait {
			c.machine.log().Info("waiting to save", "reason", busy, "limit", time.Until(deadline).Round(time.Second))
		}
		if sleep.For(ctx, copyPause) != nil {
			return busy
		}
	}
}

// checkNoCopies returns ErrInUse if the draft has a user now, or a copy of its mount that would survive the unmount.
func (c *draftCloser) checkNoCopies() error {
	d := c.disk
	d.awaitsCopies = false
	users, foreign, err := d.users()
	if err != nil || len(users)+len(foreign) == 0 {
		return err
	}
	return d.inUse(append(foreign, users...)...)
}

// checkReleased returns ErrInUse while a file system uses the draft's device, in any mount namespace.
func (c *draftCloser) checkReleased() error {
	d := c.disk
	f, err := d.host().openDevice(d.Device, os.O_RDONLY|unix.O_EXCL)
	if errors.Is(err, unix.EBUSY) {
		return cmp.Or(c.checkNoCopies(), d.explainBusy())
	}
	if err != nil {
		return err
	}
	return f.Close()
}

// unmount asks the keeper whether all writes have succeeded, and unmounts the draft.
//
// The keeper must close the mount for that, so it sees no further failures. This process therefore watches the file
// system meanwhile, and hands the watch back if the mount is busy. Keepers of all versions know the requests for that.
func (c *draftCloser) unmount(ctx context.Context) error {
	d := c.disk
	watch, watchErr := d.host().watchFileSystem(d) // only another try depends on it
	if watchErr == nil {
		defer watch.Close()
	}

	if err := d.askKeeper(ctx, keeper.SyncMount); err != nil {
		if _, gone := d.driver().find(d); gone != nil { // the disconnect has caused any errors of the file system
			return err
		}
		return errors.Join(err, d.checkNoNewErrors())
	}

	err := d.whenIdle(ctx, func() error {
		c.stall.excuse()
		dir, err := d.mountToUndo()
		if dir == "" {
			return err
		}
		return d.host().unmount(dir, 0)
	})
	if !errors.Is(err, ErrInUse) {
		return err
	}

	if watchErr == nil {
		watchErr = d.resumeWatch(ctx, watch)
	}
	if watchErr != nil {
		return errors.Join(err, watchErr)
	}
	return retryableError{err}
}

// resumeWatch tells the keeper to open the mount again. It fails if a write has failed since watch was opened.
func (d Disk) resumeWatch(ctx context.Context, watch deviceFile) error {
	// This check comes first too, because this process may be killed as soon as the keeper allows another save.
	if err := watch.Sync(); err != nil {
		return err
	}
	if err := d.askKeeper(ctx, keeper.OpenMount); err != nil {
		return err
	}
	if err := d.checkUncovered(); err != nil { // the keeper may have opened another file system
		return err
	}
	return watch.Sync()
}

// checkUncovered returns ErrInUse if another mount hides the one that Mount has created.
func (d Disk) checkUncovered() error {
	_, own, err := d.mounts()
	if own == nil {
		return err
	}
	table, err := fsmount.OwnTable()
	if top := table.Covering(own); top != nil {
		return d.coveredBy(top)
	}
	return err
}

// checkNoNewErrors returns an error if the kernel has found an error in a draft's ext4 since Mount. By default, ext4 only
// counts such an error and stays writable. XFS and btrfs stop, which the keeper notices.
func (d Disk) checkNoNewErrors() error {
	super, err := ext4.Read(d.Device)
	if err == nil && super.ErrorCount > d.KnownErrors {
		return errors.New("the kernel has found an error in its file system during the job (see dmesg): if that recurs, replace the image with --fresh")
	}
	return err
}
