package disk

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
	"github.com/localsnap/localsnap/internal/quote"
	"github.com/localsnap/localsnap/internal/sleep"
)

// Some disks hold content that is meant to be thrown away: a disposable clone, a draft, or the expiring copy of a
// snapshot. Once such a disk has ended, the next user of its name or its directory removes it. Any other disk stays
// mounted until the operator detaches it, because a database must not restart in the bare directory. For the same
// reason, the disk of a job stays for as long as that job may run (failure.go).

// copyRenewals is the number of renewals within the lifetime of a snapshot's copy.
const copyRenewals = 20

// copyLifetime returns how long the expiring copy of a snapshot outlives its last renewal. That is well after the
// disk's I/O has failed.
func (d Disk) copyLifetime() time.Duration { return 3*d.Patience + 10*time.Second }

// planExpiry lets the copy of a new disk expire if the disk will have a relay, which then renews it.
func (m *Machine) planExpiry(d *Disk) {
	if d.Copy != "" && m.Remote != nil && !listens(m.Gateway) {
		d.Private = true
	}
}

// listens reports whether a gateway accepts connections.
func listens(gateway string) bool {
	network := "tcp"
	if strings.Contains(gateway, "/") {
		network = "unix"
	}

	conn, err := net.DialTimeout(network, gateway, statTimeout)
	if err == nil {
		conn.Close()
	}
	return err == nil
}

// renewCopy postpones the expiry of a snapshot's copy until ctx ends.
func (r *relay) renewCopy(ctx context.Context) {
	d := r.disk
	if !d.kind().isRenewedByRelay() {
		return
	}

	request := client.RenewReservationRequest{User: d.Remote.User, UUID: d.Reservation, ExpiresIn: uint64(d.copyLifetime() / time.Second)}
	for {
		api, _, err := r.cluster()
		if err == nil {
			err = callNoReply(ctx, r.machine, api.RenewReservation, request)
		}
		if client.Refused(err, client.NotExist) || client.Refused(err, client.NotSupported) { // it has ended, or a user has kept it
			return
		}
		if err != nil && ctx.Err() == nil {
			r.machine.log().Warn("cannot renew the snapshot's copy", "err", err)
		}
		if sleep.For(ctx, d.copyLifetime()/copyRenewals) != nil {
			return
		}
	}
}

// recordVolume records which volume a disk has reserved, and whether its content is cacheable and disposable. If the
// query fails, it counts as neither, which is the safe side.
func (m *Machine) recordVolume(ctx context.Context, d *Disk, reserved client.Reservation) {
	d.Cacheable = false // an earlier reservation may have set it

	reply, _ := call(ctx, m, m.API.ListFile, client.ListFileRequest{User: m.User, File: reserved.File})
	for _, f := range reply.FileInfos {
		d.VolumeID, d.Disposable = f.ID, f.Disposable || d.kind().isJob()
		d.Cacheable = isCacheable(reserved, f)
	}
}

// An expiredError is the ErrReplaced of a disposable disk, which usually ends without a takeover.
type expiredError struct{ disk Disk }

func (e expiredError) Error() string {
	return fmt.Sprintf("%s: %s: run localsnap detach %s", e.disk.Volume, e.disk.expiry(), quote.Argument(e.disk.handle()))
}

func (expiredError) Is(target error) bool { return target == ErrReplaced }

// expiry says why a disposable disk has lost its reservation.
func (d Disk) expiry() string {
	if d.kind() == draft {
		return "the draft has expired or was discarded"
	}
	return "the disposable clone has expired or was released"
}

// handle returns an argument of localsnap detach that selects the disk.
func (d Disk) handle() string {
	if d.kind().isJob() { // several jobs can have disks of one volume
		return d.Path()
	}
	return d.Volume
}

// RemoveEnded removes the disposable disks that have ended and are in the way of a new one. Those are the disk that has
// the given name, and the one that was mounted at dir. Either argument may be empty.
func (m *Machine) RemoveEnded(ctx context.Context, name, dir string) error {
	if !m.host().isRoot() {
		return ErrNoRights
	}
	disks, err := m.records()
	if err != nil {
		return err
	}

	if dir != "" {
		dir = fsmount.Resolve(dir)
	}
	for _, d := range disks {
		inTheWay := d.Name == name || dir != "" && d.Mount == dir
		if !inTheWay || !d.kind().isDisposable() {
			continue
		}
		if !m.hasEnded(ctx, d.Name) || m.wasKept(ctx, d) {
			continue
		}

		if err := m.Detach(ctx, d.Name, true); err != nil && !errors.Is(err, ErrNotAttached) {
			return fmt.Errorf("remove the ended disk of %s: %w", d.Volume, err)
		}
		m.log().Info("removed the ended disk of an earlier job", "volume", d.Volume)
	}
	return nil
}

// hasEnded reports whether the named disk will never work again, and may go. In case of doubt, it has not.
func (m *Machine) hasEnded(ctx context.Context, name string) bool {
	d, err := m.Disk(name)
	switch {
	case err != nil || d.Reservation == "" || m.keepsDirectory(d):
		return false
	case d.Ended || d.Failed:
		return true
	case d.Device == "": // it blocks nothing, and Attach can connect it again
		return false
	}

	_, err = m.reservation(ctx, d)
	switch {
	case err == nil:
		return false
	case errors.Is(err, ErrReplaced) && d.Remote != nil: // the record shows that this is the disk's cluster
		return true
	}

	// The caller may be another user, or use another cluster. So the disk's own route decides.
	if err := m.ensureRelay(ctx, d); err != nil {
		return false
	}
	return d.Rejected(ctx)
}

// wasKept reports whether a clone that was disposable when the disk was attached has become an ordinary one.
func (m *Machine) wasKept(ctx context.Context, d Disk) bool {
	clone, found := m.cloneOf(ctx, d)
	return found && !clone.Disposable
}

// cloneOf returns the volume of a disposable disk, unless it is deleted or belongs to a job.
func (m *Machine) cloneOf(ctx context.Context, d Disk) (clone client.FileInfo, found bool) {
	if d.kind().isJob() || d.VolumeID == "" {
		return clone, false
	}

	reply, _ := call(ctx, m, m.API.ListFile, client.ListFileRequest{User: m.User, ID: d.VolumeID}) // fails if it is gone
	for _, f := range reply.FileInfos {
		if !strings.HasPrefix(f.File, client.RecycleBin+"/") {
			return f, true
		}
	}
	return clone, false
}
