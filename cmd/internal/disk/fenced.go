package disk

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/internal/sleep"
)

// A disk whose reservation has ended is fenced: no gateway will serve it again. Its driver cannot tell that from an
// outage, and would let each request wait for the disk's Patience. So a process makes the device fail:
//
//   - the relay of a remote disk (relay.go),
//   - the watcher, for the nbd driver (watch.go),
//   - the keeper of a Fuse disk that uses a gateway.
//
// The device may vanish with that. So the process first stores fencedFile, from which Detach learns of the loss.

const (
	// fencedFile is in the directory of a disk's record. It has the UUID of the reservation that has ended.
	fencedFile = "fenced"
	// waitCheckPeriod is how often a keeper checks whether the requests of its disk are waiting.
	waitCheckPeriod = time.Second
)

// markFenced records that the disk had a device when its reservation ended. dir has the disk's record. It takes no
// lock, and an error must not keep the device connected.
func (d Disk) markFenced(dir string) {
	_ = os.WriteFile(filepath.Join(dir, fencedFile), []byte(d.Reservation), 0o600)
}

// wasFenced reports whether markFenced has recorded the disk's present reservation.
func (d Disk) wasFenced(dir string) bool {
	ended, err := os.ReadFile(filepath.Join(dir, fencedFile))
	return err == nil && string(ended) == d.Reservation
}

// hasLastingWrites reports whether the disk's user expects its writes to stay. Those to a disposable clone must stay
// until it expires or is deleted, because another disk can read them until then.
func (m *Machine) hasLastingWrites(ctx context.Context, d Disk) bool {
	if d.ReadOnly || d.Copy != "" {
		return false
	}
	if !d.kind().isDisposable() {
		return true
	}

	clone, found := m.cloneOf(ctx, d)
	hasExpired := clone.Disposable && clone.ExpiryPostponed != ""
	return found && !hasExpired
}

// showsEnd reports whether a refusal of the caller's credentials also shows that the disk's reservation has ended.
// The deletion of a user ends all its reservations.
func (m *Machine) showsEnd(ctx context.Context, d Disk, refusal error) bool {
	deleted := client.DeletedUser(refusal)
	if d.Remote == nil { // its record names no user, and the caller may be another one
		return deleted != "" && d.Rejected(ctx)
	}

	// After the purge, the cluster no longer knows the token or its user.
	endedEarlier := client.Refused(refusal, client.InvalidUser) && d.wasFenced(m.dirOf(d.Name))
	return endedEarlier || deleted != "" && deleted == d.Remote.User
}

// needsFenceWatch reports whether only a keeper would notice that the disk is fenced.
func (d Disk) needsFenceWatch() bool { return d.Fuse && d.Remote == nil && !d.writesLocally() }

// failWhenFenced is the keeper's watch for a disk that is recorded in a directory. It asks the gateway only while
// requests are waiting, so a working disk costs the cluster nothing.
func (d Disk) failWhenFenced(ctx context.Context, record string) {
	var before blockdevice.Progress
	for sleep.For(ctx, waitCheckPeriod) == nil {
		now := d.requests()
		isWaiting := now.InFlight > 0 && now.Completed == before.Completed
		before = now

		if isWaiting && d.Rejected(ctx) && d.gatewayRoute().hasEnded(ctx) {
			d.failFenced(record)
		}
	}
}

// requests returns the progress of the disk's reads and writes, or zeros if it has no device.
func (d Disk) requests() blockdevice.Progress {
	device, err := d.transport().find(d)
	if err != nil {
		return blockdevice.Progress{}
	}
	progress, _ := blockdevice.RequestsOf(device) // the device may have gone meanwhile
	return progress
}

// failFenced fails the I/O of a disk that is recorded in a directory. The watch repeats it after an error.
func (d Disk) failFenced(record string) {
	now, err := readRecord(record)
	if err != nil || now.Reservation != d.Reservation { // detached, and perhaps attached again
		return
	}

	d.markFenced(record)
	if d.kind().isJob() {
		_ = d.asRecordedIn(record).disconnectStalled(errors.New(d.expiry()))
		return
	}
	_ = d.fuseDevice().Fail() // Detach must still find the device, to unmount it
}
