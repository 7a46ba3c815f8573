package disk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/signature"
	"github.com/localsnap/localsnap/internal/sleep"
)

// Attach attaches a volume as a disk. If it is attached already, Attach verifies that the disk
// holds that volume and matches w. A first attach that fails is rolled back.
func (m *Machine) Attach(ctx context.Context, w Wish) (Disk, error) {
	if !m.host().isRoot() {
		return Disk{}, ErrNoRights
	}
	if err := cmp.Or(CheckFileSystem(w.FileSystem), checkSectorSize(w.SectorSize), w.checkPairing()); err != nil {
		return Disk{}, err
	}
	_, snapshot := chunk.SplitSnapshot(w.Volume)
	w.Name = cmp.Or(w.Name, NameOf(w.Volume))
	w.Copy = w.Copy && snapshot != ""
	isCopy := w.Copy || w.Reservation != ""
	opensSnapshot := snapshot != "" && !isCopy
	w.ReadOnly = opensSnapshot || w.ReadOnly && !w.Copy // a copy must take the replay of its log; only its mount is read-only
	if err := m.reviveRelay(ctx, w.Name); err != nil {
		return Disk{}, err
	}
	r, err := m.open(ctx, w.Name, true)
	if err != nil {
		return Disk{}, err
	}
	defer r.close()
	if r.disk.ID == "" {
		r.disk = m.newDisk(w)
		if err := r.disk.checkNew(); err != nil {
			return Disk{}, errors.Join(err, r.remove())
		}
		m.planExpiry(&r.disk)
	} else if r.disk.kind().isJob() {
		return r.disk, fmt.Errorf("%s is attached as the disk of a job, which cannot be attached again", r.disk.Volume)
	} else if !r.disk.matches(w) {
		return r.disk, fmt.Errorf("%s is already attached with different options: detach it first", r.disk.Volume)
	}

	fresh := r.disk.Reservation == ""
	err = r.find()
	// An ended device that a fresh disk finds belongs to a predecessor that was detached by force.
	if !errors.Is(err, blockdevice.ErrMissing) && !(fresh && errors.Is(err, blockdevice.ErrEnded)) {
		err = m.reattach(ctx, r, w, err)
		return r.disk, err
	}
	if !fresh {
		if err := r.disk.driver().check(); err != nil {
			return r.disk, err
		}
		if err := m.checkNotElsewhere(ctx, r); err != nil {
			return r.disk, err
		}
		// Without a device nothing is cached, so a lost reservation can be replaced.
		if _, err := m.reservationFor(ctx, r.disk, w.Volume); err != nil && !errors.Is(err, ErrReplaced) {
			return r.disk, err
		}
	}
	err = m.setUp(ctx, r, func() error { return m.createDevice(ctx, r, w) })
	// If the cluster neither granted nor rejected the reservation, it may exist: keep the record.
	if err != nil && fresh && (r.disk.Reservation != "" || errors.As(err, new(*client.Error)) || errors.Is(err, ErrNoKey)) {
		explained := m.ExplainOpenError(ctx, r.disk.Reservation, err) // while the reservation exists
		err = errors.Join(explained, m.rollBack(ctx, r, err))
	}
	return r.disk, err
}

func (m *Machine) newDisk(w Wish) Disk {
	d := Disk{
		Name: w.Name, Volume: w.Volume, ReadOnly: w.ReadOnly, Patience: cmp.Or(w.Patience, DefaultPatience),
		Fuse: w.Fuse, Gateway: m.Gateway, ID: uuid.NewString(),
		Job: w.Reservation != "", Disposable: w.Reservation != "", Transient: w.Transient,
		fakeHost: m.fakeHost,
	}
	if d.Job && w.Local.Dir != "" {
		d.Local, d.Fuse = w.Local, true
	}
	if d.Job {
		d.Expires, d.InheritsGuests = w.Expires, w.InheritsGuests
	}
	if w.Copy {
		d.Copy = path.Join(path.Dir(w.Volume), "copy-"+d.ID)
	}
	return d
}

// checkNew verifies, before anything is reserved, that this machine can create the disk's device.
func (d Disk) checkNew() error {
	if err := d.driver().check(); err != nil {
		return err
	}
	if device, err := d.driver().find(d); err == nil {
		return fmt.Errorf("%s is connected as %s but has no record: unmount it and run nbd-client -d %[1]s", device, d.Name)
	}
	return nil
}

// matches reports whether an existing disk has the options of w. Once the disk has a
// reservation, that identifies its volume and the recorded path is irrelevant.
func (d Disk) matches(w Wish) bool {
	sameAccess := d.ReadOnly == w.ReadOnly
	if w.Copy {
		sameAccess = d.Copy != ""
	}
	return (d.Reservation != "" || d.Volume == w.Volume) && sameAccess && d.Fuse == w.Fuse
}

// reattach repeats Attach for a disk that has a device; found is the result of r.find. It never
// creates a reservation, because the device's caches are valid only under the original one.
func (m *Machine) reattach(ctx context.Context, r *record, w Wish, found error) error {
	if found != nil && !errors.Is(found, blockdevice.ErrEnded) {
		return found
	}
	reserved, err := m.reservationFor(ctx, r.disk, w.Volume)
	if err != nil {
		return err
	}
	if found != nil || !r.disk.transport().served(r.disk) {
		return r.disk.failed()
	}
	if w.Key != "" && !r.disk.Encrypted {
		return fmt.Errorf("%s is already attached without encryption: detach it first", r.disk.Volume)
	}
	if w.SectorSize != 0 {
		size, err := blockdevice.SectorSize(r.disk.Device)
		if err != nil {
			return err
		}
		if size != w.SectorSize {
			return fmt.Errorf("%s is already attached with %d-byte sectors: detach it first", r.disk.Volume, size)
		}
	}
	if err := m.updateRemote(r); err != nil {
		return err
	}
	if reserved, err = m.activate(ctx, r.disk, reserved, w.TakeOver); err != nil {
		return err
	}
	if w.Key != "" {
		if err := m.checkKey(ctx, r, w.Key); err != nil {
			return err
		}
	}
	err = m.prepare(ctx, r, w, reserved)
	if errors.Is(err, ErrHasData) { // it may be empty, but a check would race with the device's users
		err = fmt.Errorf("%s is already attached and has no recognized file system: detach it first", r.disk.Volume)
	}
	return err
}

// createDevice reserves the volume for a disk that has no device, connects it and formats it.
func (m *Machine) createDevice(ctx context.Context, r *record, w Wish) error {
	reserved, err := m.reserve(ctx, r, w)
	if err != nil {
		return err
	}
	key, err := m.keyFor(w, reserved.Encrypted)
	if err != nil {
		return err
	}
	// A killed attach may have left a connection, and the gateway allows one per disk.
	if err := r.disk.driver().disconnect(r.disk); err != nil {
		return err
	}
	r.disk.stopKeeper(ctx)
	if r.disk.kind().isRenewedByRelay() && r.disk.Remote == nil && m.Remote != nil { // even if a gateway has started meanwhile
		if err := r.setRemote(*m.Remote); err != nil {
			return err
		}
	}
	server, err := m.openRoute(ctx, r)
	if err != nil {
		return err
	}
	r.disk.Contained = m.diesWithContainer(r.disk)
	found, err := m.inspect(ctx, r.disk, server, w.FileSystem != "" || key != "", reserved.Mark)
	if err == nil && key != "" {
		err = checkEncryptable(w, reserved, found, key)
	}
	if err != nil {
		return err
	}
	r.disk.SectorSize, r.disk.Encrypted = cmp.Or(w.SectorSize, found.SectorSize), key != ""
	if err := r.write(); err != nil {
		return err
	}
	if found.Empty {
		if err := m.markBlank(ctx, r, &reserved); err != nil {
			return err
		}
	}
	if err := m.connect(ctx, r); err != nil {
		return err
	}
	if key != "" {
		if err := m.unlock(ctx, r, w, key, reserved.Mark); err != nil {
			return errors.Join(err, r.disk.driver().disconnect(r.disk))
		}
		// Holes read as noise through the mapping. Another program's header may also be shorter.
		size, err := r.disk.Size()
		if err == nil && found.HeaderOnly && w.FileSystem != "" && found.Size-int64(size) >= client.EncryptionHeader {
			err = m.markBlank(ctx, r, &reserved)
		}
		if err != nil {
			return err
		}
	}
	if err := r.startKeeper(); err != nil {
		return err
	}
	return m.prepare(ctx, r, w, reserved)
}

// inspect asks an NBD server what a disk's volume holds. mayFormat says that the caller would format an empty one.
func (m *Machine) inspect(ctx context.Context, d Disk, server string, mayFormat bool, mark client.Mark) (found signature.Content, err error) {
	// A job mounts its whole device, and each file system mounts on small sectors. That spares it a connection.
	if d.kind().isJob() && !mayFormat {
		return signature.Content{SectorSize: blockdevice.SmallSector}, nil
	}

	err = m.withGateway(ctx, func() (err error) {
		found, err = signature.Inspect(ctx, server, d.export(), mayFormat && mark == "", client.EncryptionHeader)
		return err
	})
	return found, err
}

// markBlank marks a volume that holds no data as Formatting.
func (m *Machine) markBlank(ctx context.Context, r *record, reserved *client.Reservation) error {
	r.blank, reserved.Mark = true, client.Formatting
	return m.mark(ctx, r.disk, client.Formatting)
}

// connect creates the device of a disk's transport.
func (m *Machine) connect(ctx context.Context, r *record) error {

	err := m.withGateway(ctx, func() (err error) {
		r.disk.Device, err = r.disk.transport().connect(ctx, r.disk)
		return err
	})
	if err == nil && m.Container && r.disk.Fuse {
		if err := r.disk.fuseDevice().LeaveCgroup("/sys/fs/cgroup"); err != nil {
			m.log().Warn("the disk will fail when this container stops", "volume", r.disk.Volume, "err", err)
		}
	}
	return err
}

// prepare makes a disk that has its device ready for use.
func (m *Machine) prepare(ctx context.Context, r *record, w Wish, reserved client.Reservation) error {
	if err := m.host().link(r.disk); err != nil {
		return err
	}
	if err := m.recordEncryption(ctx, r.disk, reserved); err != nil {
		return err
	}
	return m.format(ctx, r, w, reserved.Mark)
}

// rollBack undoes a first attach that failed. It clears the Formatting mark of a volume that
// is still empty, because the mark blocks snapshots.
func (m *Machine) rollBack(ctx context.Context, r *record, cause error) (err error) {
	timedOut := errors.Is(cause, context.DeadlineExceeded) || errors.Is(cause, nbd.ErrShutdown)
	outOfTime := timedOut || ctx.Err() != nil
	if outOfTime && r.disk.kind().isJob() {
		m = m.hurried()
	}

	ctx = context.WithoutCancel(ctx)
	if r.blank {
		err = m.mark(ctx, r.disk, "")
	}
	if r.disk.kind().isJob() {
		return errors.Join(err, m.discard(ctx, r))
	}
	return errors.Join(err, m.detach(ctx, r, false))
}

// withGateway calls do and retries it while the gateway is down or finds no leader, as after a
// power failure.
func (m *Machine) withGateway(ctx context.Context, do func() error) error {
	ctx, cancel := context.WithTimeout(ctx, m.timeout())
	defer cancel()
	for {
		err := do()
		if !errors.Is(err, nbd.ErrShutdown) || sleep.For(ctx, retryPause) != nil {
			return err
		}
	}
}

func checkSectorSize(size int) error {
	if size != 0 && size != blockdevice.SmallSector && size != blockdevice.LargeSector {
		return fmt.Errorf("invalid sector size %d: use 512 or 4096", size)
	}
	return nil
}
