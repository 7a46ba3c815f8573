package disk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/keeper"
	"github.com/localsnap/localsnap/internal/flock"
	"github.com/localsnap/localsnap/internal/sleep"
)

// The disk of a job adopts a reservation that expires: a draft, or that of a private copy. The disk never gets another
// reservation or a second device, so nothing revives it. Detach discards its content, and Save keeps that of a draft
// (save.go).

const (
	// ownerFile is in the directory of a job's record. The process that has attached the disk locks it.
	ownerFile = "owner"

	// discardTimeout limits the orderly unmount of a disk whose content is discarded.
	discardTimeout = 3 * time.Second

	// hurriedTimeout limits each request that releases a job's disk when the cluster may be unreachable.
	hurriedTimeout = 2 * time.Second
)

// own locks the record's ownerFile until this process exits.
func (r *record) own() error {
	fd, err := unix.Open(filepath.Join(r.dir.Name(), ownerFile), unix.O_CREAT|unix.O_RDWR|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return os.NewSyscallError("open", err)
	}
	return os.NewSyscallError("flock", unix.Flock(fd, unix.LOCK_EX|unix.LOCK_NB))
}

// hasOwner reports whether the process that has attached a job's disk still runs.
func (m *Machine) hasOwner(d Disk) bool {
	f, err := os.Open(filepath.Join(m.dirOf(d.Name), ownerFile))
	if err != nil {
		return !errors.Is(err, os.ErrNotExist)
	}
	defer f.Close()
	return unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB) != nil
}

// adopt records the reservation of a job's disk.
func (m *Machine) adopt(ctx context.Context, r *record, w Wish) (client.Reservation, error) {
	r.disk.Reservation = w.Reservation
	reserved, err := m.describeClaim(ctx, &r.disk)
	if err != nil {
		return reserved, err
	}

	if err := r.own(); err != nil {
		return reserved, err
	}
	if err := r.write(); err != nil {
		return reserved, err
	}
	return m.activate(ctx, r.disk, reserved, false)
}

// describeClaim adds to a job's disk what the cluster knows of its reservation.
func (m *Machine) describeClaim(ctx context.Context, d *Disk) (client.Reservation, error) {
	reserved, err := m.reservation(ctx, *d)
	if err != nil {
		return reserved, err
	}
	if d.writesLocally() && !reserved.LocalWrites { // the cluster would let any client save it without those writes
		return reserved, fmt.Errorf("the disk of %s cannot write locally, because its reservation lacks LocalWrites", d.Volume)
	}

	d.Draft, d.Private = reserved.Draft, !reserved.Draft
	m.recordVolume(ctx, d, reserved)
	return reserved, nil
}

// setUp runs a step that prepares a locked disk for its user. If ctx ends first, it disconnects the disk of a job, so that
// the step does not wait for the end of an outage.
func (m *Machine) setUp(ctx context.Context, r *record, step func() error) error {
	if !r.disk.kind().isJob() {
		return step()
	}

	name := r.disk.Name
	return interruptible(ctx, step, func() error {
		d, err := m.read(name) // the step may be changing r
		if err != nil {        // a disk without a record has no device
			return nil
		}
		return d.transport().disconnect(d)
	})
}

// setUpOrDiscard is setUp for an attached disk. It removes the disk of a job if ctx ends first.
func (m *Machine) setUpOrDiscard(ctx context.Context, r *record, step func() error) error {
	err := m.setUp(ctx, r, step)
	interrupted := err != nil && ctx.Err() != nil
	if interrupted && r.disk.kind().isJob() {
		return errors.Join(err, m.hurried().discard(context.WithoutCancel(ctx), r))
	}
	return err
}

// hurried returns a copy of m that hardly waits for the cluster. It suits the release of a job's reservation, which expires anyway.
func (m *Machine) hurried() *Machine {
	hurried := *m
	hurried.Timeout = min(m.timeout(), hurriedTimeout)
	return &hurried
}

// Supervise restarts the relay of the named disk whenever it has been killed, until ctx ends. If the disk fails,
// Supervise logs the cause at once, because the job may take long to end.
func (m *Machine) Supervise(ctx context.Context, name string) {
	for sleep.For(ctx, relayPeriod) == nil {
		if err := m.reviveRelay(ctx, name); err != nil && ctx.Err() == nil {
			m.log().Warn("cannot restart the disk's relay", "err", err)
		}

		d, err := m.Disk(name)
		failedInUse := d.Mount != "" && !d.works() // without a mount, the disk is being set up or saved
		if err != nil || d.Cause == "" && !failedInUse {
			continue
		}
		if cause := d.failure(); cause != nil {
			_ = d.shutDownFailed(cause) // the keeper has done that, unless it was killed
			m.reportFailure(d, cause)
			<-ctx.Done()
		}
	}
}

// RemoveOrphans removes the disks of jobs that were killed, or that ran before a reboot.
func (m *Machine) RemoveOrphans(ctx context.Context) error {
	disks, err := m.records()
	if err != nil {
		return err
	}

	var errs []error
	for _, d := range disks {
		if d.kind().isJob() && !m.hasOwner(d) {
			errs = append(errs, m.removeOrphan(ctx, d.Name))
		}
	}
	return errors.Join(errs...)
}

// removeOrphan removes the disk of a job whose owner has exited, unless it was meant to stay and is still needed.
func (m *Machine) removeOrphan(ctx context.Context, name string) error {
	brief, cancel := context.WithTimeout(ctx, flock.Pause)
	defer cancel()
	r, err := m.open(brief, name, false)
	if err != nil { // another process is saving or removing the disk
		return nil
	}
	defer r.close()

	d, err := m.Disk(name)
	switch {
	case err != nil || !d.Transient && d.works():
		return err
	case m.keepsDirectory(d):
		return m.releaseFailed(ctx, d)
	}

	m.log().Info("removing the disk of a job that has ended", "volume", d.Volume)
	return m.discard(ctx, r)
}

// releaseFailed ends the reservation of a failed disk that stays mounted. Its draft can never be saved, but would keep
// other jobs from saving.
func (m *Machine) releaseFailed(ctx context.Context, d Disk) error {
	_ = d.shutDownFailed(d.failure()) // the keeper has done that, unless it was killed

	err := m.hurried().release(ctx, d)
	if client.IsFinalRefusal(err) { // the disk belongs to another user, whose next job ends the reservation
		return nil
	}
	return err
}

// discard removes the locked disk of a job by force.
func (m *Machine) discard(ctx context.Context, r *record) error {
	if err := r.disk.cutOff(ctx); err != nil {
		return err
	}
	return m.detach(ctx, r, true)
}

// cutOff disconnects a disk without a flush. It first shuts the file system of a job's disk down and unmounts it. Each
// job would otherwise fill the kernel's log with failed writes.
func (d Disk) cutOff(ctx context.Context) error {
	var err error
	d.Device, err = d.driver().find(d)
	if !d.kind().isJob() || err != nil {
		return d.driver().disconnect(d)
	}

	ctx, unmounted := context.WithTimeout(ctx, discardTimeout)
	defer unmounted()
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer unmounted()
		_ = d.withOwnRoot(shutDown)
		_ = d.askKeeper(ctx, keeper.CloseMount)
		_ = d.unmountLazily() // detach tries again
	}()
	<-ctx.Done()

	if err := d.driver().disconnect(d); err != nil {
		return err
	}
	<-done // the disconnect has failed the I/O for which it may have waited
	return nil
}
