package disk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
	"github.com/localsnap/localsnap/internal/sleep"
)

// When a disk fails, ext4 drops the writes that it could not complete. It then reads such a file as zeros, without an
// error, once the file has left the page cache. Three rules keep a job from building on those zeros:
//
//   - The keeper shuts the file system down as soon as the disk has failed, so that reads fail too.
//   - The mount stays until the job ends. The job would otherwise write to the bare directory, or to the next job's disk.
//   - The job asks at its end whether its disk has failed, because it may have read zeros before the shutdown.

const (
	// fsShutdown is the ioctl with which ext4 and XFS stop all I/O, _IOR('X', 125, __u32).
	fsShutdown = 0x8004587d
	// shutdownNoFlush makes fsShutdown write neither the data nor the log.
	shutdownNoFlush = 2
	// shutdownWait is the time that a shutdown gets to take effect on a stalled disk. It returns only after the disconnect.
	shutdownWait = 200 * time.Millisecond

	// nbdCheckPeriod is how often a keeper checks a device of the nbd driver, which has no process whose exit it could await.
	nbdCheckPeriod = 50 * time.Millisecond
	// exitPause gives a process that is exiting the time to close all its files.
	exitPause = 2 * time.Millisecond
	// endQueryTimeout limits the question whether a job's reservation has ended, so that an outage hardly delays the job.
	endQueryTimeout = time.Second
)

var (
	errDisconnected = errors.New("its disk was disconnected")
	errDeviceGone   = errors.New("its device is gone, as after a reboot")
	errHelperExited = errors.New("its nbdfuse or qemu-nbd has exited")
	errRemoved      = errors.New("another command has detached it")
)

// DiscardIfFailed returns nil if the named disk of a job works. If that disk has failed or has lost its reservation,
// DiscardIfFailed removes it, and returns the cause. m.API may be nil.
//
// A disk learns only after a while that its reservation has ended, so DiscardIfFailed also asks the cluster. A cluster
// that does not reply at once counts as an outage, and not as a failure of the disk.
func (m *Machine) DiscardIfFailed(ctx context.Context, name string) error {
	d, err := m.read(name)
	if errors.Is(err, ErrNotAttached) {
		return errRemoved
	}
	if err != nil || !d.kind().isJob() { // the caller's next step reports an unreadable record
		return nil
	}

	cause := d.failure()
	if cause == nil && m.isKnownToHaveEnded(ctx, d) {
		cause = errors.New(d.expiry())
	}
	if cause == nil {
		return nil
	}

	if err := m.detachByForce(context.WithoutCancel(ctx), name); err != nil && !errors.Is(err, ErrNotAttached) {
		return fmt.Errorf("%w; the disk stays until localsnap detach --force removes it: %v", cause, err)
	}
	return cause
}

func (m *Machine) isKnownToHaveEnded(ctx context.Context, d Disk) bool {
	ctx, cancel := context.WithTimeout(ctx, endQueryTimeout)
	defer cancel()
	return m.API != nil && m.isReplaced(ctx, d)
}

// failure says why a job's disk, which has had a device, will never work again. In case of doubt it returns nil.
func (d Disk) failure() error {
	var state error
	switch _, err := d.driver().find(d); {
	case errors.Is(err, blockdevice.ErrMissing):
		state = errDeviceGone
	case errors.Is(err, blockdevice.ErrEnded):
		state = errDisconnected
	case err != nil || d.transport().served(d):
	case d.writesLocally(): // its process has stored any other cause
		state = errDisconnected
	default:
		state = errHelperExited
	}
	return cmp.Or(d.storedCause(), state) // the cause is stored first, so it must be read last
}

// causeFile has the cause of the failure of a job's disk, unless that disk writes locally.
func (d Disk) causeFile() string { return string(d.keeperSocket()) + ".cause" }

// storedCause returns the cause of a failure that one of the disk's processes has stored, or nil.
func (d Disk) storedCause() error {
	if d.writesLocally() {
		return d.overlay().Failure()
	}
	if text, _ := os.ReadFile(d.causeFile()); len(text) > 0 { // missing while the disk works
		return errors.New(string(text))
	}
	return nil
}

// storeCause records why a job's disk fails, unless it has failed before. An error costs only the message.
func (d Disk) storeCause(cause error) {
	switch {
	case !d.kind().isJob():
	case d.writesLocally():
		d.overlay().RecordHang(cause)
	case d.storedCause() == nil:
		_ = os.WriteFile(d.causeFile(), []byte(cause.Error()), 0o600)
	}
}

// shutDownAfterFailure waits until the job's disk that is recorded in a directory has failed, and then shuts its file
// system down. It repeats that while the mount is missing or covered, until ctx ends.
func (d Disk) shutDownAfterFailure(ctx context.Context, record string) {
	for ctx.Err() == nil {
		cause := d.failure()
		if cause == nil {
			d.awaitServerExit(ctx)
			sleep.For(ctx, exitPause)
			continue
		}

		if d.asRecordedIn(record).shutDownFailed(cause) == nil {
			return
		}
		sleep.For(ctx, retryPause)
	}
}

// awaitServerExit returns when a process that serves the disk has ended. It may return earlier.
func (d Disk) awaitServerExit(ctx context.Context) {
	switch {
	case d.writesLocally():
		d.overlay().AwaitEnd(ctx)
	case d.Fuse:
		d.fuseDevice().AwaitExit()
	default:
		sleep.For(ctx, nbdCheckPeriod)
	}
}

// asRecordedIn returns d with the mount point that its record has now.
func (d Disk) asRecordedIn(record string) Disk {
	if now, err := readRecord(record); err == nil && now.ID == d.ID {
		d.Mount = now.Mount
	}
	return d
}

// shutDownFailed shuts the file system of a job's disk down, if cause, the result of d.failure, calls for that.
func (d Disk) shutDownFailed(cause error) error {
	switch cause {
	case nil:
		return nil
	case errDeviceGone:
		return errNotMounted
	}

	return d.withOwnRoot(func(root int) error {
		if cause == errHelperExited { // a later disconnect would hide that cause
			d.storeCause(cause)
		}
		return shutDown(root)
	})
}

// disconnectStalled makes the disk of a job fail, whose I/O waits. It shuts the file system down before the disconnect
// fails the writes, so the job cannot read zeros in between.
func (d Disk) disconnectStalled(cause error) error {
	d.storeCause(cause)

	done := make(chan struct{})
	go func() { // ends with the disconnect at the latest
		defer close(done)
		_ = d.withOwnRoot(shutDown) // shutDownAfterFailure tries again
	}()
	select {
	case <-done:
	case <-time.After(shutdownWait):
	}
	return d.transport().disconnect(d)
}

// withOwnRoot is withRoot for a caller that does not hold the disk's lock. Another disk may then get both the device
// and the directory at any time. An open root prevents that, so withOwnRoot checks the device again before it calls do.
func (d Disk) withOwnRoot(do func(root int) error) error {
	find := func() string {
		device, _ := d.driver().find(d) // empty unless the device works or has ended
		return device
	}
	if d.Device = find(); d.Device == "" {
		return errNotMounted
	}

	return d.withRoot(func(root int) error {
		if find() != d.Device {
			return errNotMounted
		}
		return do(root)
	})
}

// shutDown makes a file system fail all further reads and writes. It stops whichever file system root belongs to, so
// root must come from withOwnRoot. A file system that does not know the ioctl is no error.
func shutDown(root int) error {
	err := unix.IoctlSetPointerInt(root, fsShutdown, shutdownNoFlush)
	if errors.Is(err, unix.ENOTTY) {
		return nil
	}
	return os.NewSyscallError("shut down the file system", err)
}

// keepsDirectory reports whether the job of a disk may still be using its mount. Other jobs then leave that mount
// alone, even if the disk has failed.
func (m *Machine) keepsDirectory(d Disk) bool {
	switch {
	case !d.kind().isJob() || d.Device == "":
		return false
	case d.Transient:
		return m.hasOwner(d)
	case !time.Now().Before(d.Expires):
		return false
	}
	return d.Mount != "" || d.isMountedForOthers()
}

// isMountedForOthers reports whether a job in another mount namespace, such as a systemd unit with PrivateTmp, has the
// disk's mount. A namespace in which only the processes of disks are left has no job any more.
func (d Disk) isMountedForOthers() bool {
	servesDisks := func(program string) bool {
		return strings.HasPrefix(program, "localsnap") || program == "nbdfuse" || program == "qemu-nbd"
	}
	devices, _ := d.stack() // empty if the device is gone
	return fsmount.MountedElsewhere(devices, servesDisks)
}

// reportFailure tells the user why the I/O of a job's disk fails.
func (m *Machine) reportFailure(d Disk, cause error) {
	m.log().Warn(fmt.Sprintf("the disk of %s has failed: %v", d.Volume, cause))
}
