package proxmox

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/cmd/internal/proxmox/lvm"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// closeTime is how long a deactivation waits for the device to close. Proxmox deactivates directly
	// after it has sent SIGTERM to QEMU, and after the asynchronous end of a memory snapshot.
	closeTime = 10 * time.Second
	// guestSector is the sector size that QEMU presents by default.
	guestSector = 512
	// lockFile has one locked byte for each volume whose disks a process is changing.
	lockFile = "/run/localsnap/proxmox.lock"
)

// lock excludes the other processes of this node from a volume's disks until the file is closed.
// Otherwise one could take another's half-attached disk for a leftover.
func (s *Storage) lock(ctx context.Context, name string) (*os.File, error) {
	v, err := s.parse(name)
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(filepath.Dir(lockFile), 0o700); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(lockFile, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	hash := fnv.New64a()
	hash.Write([]byte(v.path))
	err = sleep.Until(ctx, retryPause, func() (bool, error) {
		err := unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK, Start: int64(hash.Sum64() >> 2), Len: 1})
		if errors.Is(err, unix.EAGAIN) {
			return false, nil
		}
		return true, err
	})
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("wait for another task that uses %s: %w", v.path, err)
	}
	return f, nil
}

// activate attaches a volume or snapshot, unless this node has a working disk for it.
func (s *Storage) activate(ctx context.Context, r Request) (none Reply, err error) {
	v, err := s.parse(r.Volume)
	if err != nil {
		return none, err
	}
	if err := s.ensureBase(ctx, v); err != nil {
		return none, err
	}
	s.markScratch(ctx, v) // its allocation may have been interrupted
	// The source of a migration cannot be paired while its gateway is attaching the volume again.
	passes := func(err error) bool {
		return occupied(err) || r.MigratedFrom != "" && client.Refused(err, client.InvalidStatus)
	}
	return none, retry(ctx, vacateTime, passes, func() error { return s.attach(ctx, v, v.opened(r.Snapshot), r.MigratedFrom) })
}

func (s *Storage) attach(ctx context.Context, v volume, snapshot, migratedFrom string) error {
	// The reservations are read first. One that a newer owner has made is then never ended.
	all, err := s.reservations(ctx, v, only(snapshot))
	if err != nil {
		return err
	}
	n, err := s.readNodeFor(v)
	if err != nil {
		return err
	}
	w := disk.Wish{Volume: v.at(snapshot), Name: disk.NameOf(v.at(snapshot)), SectorSize: guestSector, Purpose: n.purpose(), Fuse: s.Fuse}
	w.Key, err = s.key()
	if err != nil {
		return err
	}
	own, others, err := s.workingDisk(ctx, n, w.Name, all)
	if err != nil {
		return err
	}
	if own == nil {
		if err := lvm.CheckFilter(ctx, disk.Disk{Name: w.Name}.Path(), s.encrypted()); err != nil {
			return err
		}
	}
	if snapshot == "" { // any number of nodes may read a snapshot
		plan, err := n.planActivation(own, others, migratedFrom)
		if err != nil {
			return err
		}
		if err := s.end(ctx, plan.end); err != nil {
			return err
		}
		w.TakeOver = plan.takeOver
		if plan.pairWith != nil {
			w.PairWith, w.Purpose, w.EndThird = plan.pairWith.Machine, plan.pairWith.Purpose, true
		}
	}
	if _, err := s.Disks.Attach(ctx, w); err != nil || own == nil {
		return err
	}
	return s.Disks.GrowDevice(ctx, w.Name) // a resize may have been interrupted, or have run on another node
}

// workingDisk returns the reservation of the named disk if that works, and the others among all. It
// detaches a disk that was replaced, has failed or has no device: a new one has no stale caches.
func (s *Storage) workingDisk(ctx context.Context, n node, name string, all []client.Reservation) (own *client.Reservation, others []client.Reservation, err error) {
	d, err := s.Disks.Disk(name)
	if errors.Is(err, disk.ErrNotAttached) {
		return nil, all, nil
	}
	if err != nil {
		return nil, nil, err
	}
	others = all
	if i := slices.IndexFunc(all, func(r client.Reservation) bool { return r.Device == d.ID }); i >= 0 {
		own, others = &all[i], without(all, i)
	}
	if own != nil && d.Device != "" && !d.Ended && !d.Failed {
		return own, others, n.checkMade([]client.Reservation{*own})
	}
	return nil, others, s.discard(ctx, n, d)
}

// deactivate detaches a disk, but never by force.
func (s *Storage) deactivate(ctx context.Context, r Request) (none Reply, err error) {
	v, err := s.parse(r.Volume)
	if err != nil {
		return none, err
	}
	d, err := s.Disks.Disk(disk.NameOf(v.at(v.opened(r.Snapshot))))
	if errors.Is(err, disk.ErrNotAttached) {
		return none, nil
	}
	if err != nil {
		return none, err
	}
	n, err := readNode(s.Config)
	if err != nil {
		return none, err
	}
	return none, retry(ctx, closeTime, inUse, func() error { return s.detach(ctx, n, d) })
}

// detach detaches a disk, unless it is in use or was attached for another purpose.
func (s *Storage) detach(ctx context.Context, n node, d disk.Disk) error {
	if d.Reservation != "" {
		found, err := s.API.GetReservations(ctx, client.ReservationsRequest{User: s.User, UUID: d.Reservation, Page: everything})
		if err != nil && !missing(err) {
			return err
		}
		if err := n.checkMade(found.Reservations); err != nil {
			return err
		}
	}
	return s.Disks.Detach(ctx, d.Name, false)
}

// discard is like detach, but also removes an unused disk that cannot be flushed.
func (s *Storage) discard(ctx context.Context, n node, d disk.Disk) error {
	err := s.detach(ctx, n, d)
	if errors.Is(err, disk.ErrFailed) {
		return s.Disks.Detach(ctx, d.Name, true)
	}
	return err
}

// A selection chooses among a volume's snapshots, and its head as "".
type selection func(snapshot string) bool

func only(snapshot string) selection { return func(other string) bool { return other == snapshot } }
func anyPart(string) bool            { return true }

func (s *Storage) reservations(ctx context.Context, v volume, selects selection) ([]client.Reservation, error) {
	found, err := s.API.GetReservations(ctx, client.ReservationsRequest{User: s.User, File: v.path, Page: everything})
	return slices.DeleteFunc(found.Reservations, func(r client.Reservation) bool { return !selects(r.Name) }), err
}

// clearing is the plan for ending reservations of a volume.
type clearing struct {
	node   node
	local  []disk.Disk
	others []client.Reservation
}

// planClear returns an error if this node may not end all the selected reservations.
func (s *Storage) planClear(ctx context.Context, v volume, selects selection) (c clearing, err error) {
	all, err := s.reservations(ctx, v, selects)
	if err != nil {
		return c, err
	}
	c.node, err = s.readNodeFor(v)
	if err != nil {
		return c, err
	}
	if err := c.node.checkMade(all); err != nil {
		return c, err
	}
	disks, err := s.Disks.Disks()
	if err != nil {
		return c, err
	}
	for _, d := range disks {
		if file, snapshot := chunk.SplitSnapshot(d.Volume); file == v.path && selects(snapshot) {
			c.local = append(c.local, d)
			all = slices.DeleteFunc(all, func(r client.Reservation) bool { return r.Device == d.ID })
		}
	}
	c.others = all
	return c, c.node.checkClear(c.others)
}

// clear ends the selected reservations, which would block a rollback or deletion. Proxmox often leaves
// volumes active. It fails if a local disk is in use.
func (s *Storage) clear(ctx context.Context, v volume, selects selection) error {
	c, err := s.planClear(ctx, v, selects)
	if err != nil {
		return err
	}
	for _, d := range c.local {
		if err := s.discard(ctx, c.node, d); err != nil {
			return err
		}
	}
	return s.end(ctx, c.others)
}

func (s *Storage) end(ctx context.Context, all []client.Reservation) error {
	for _, r := range all {
		if err := s.API.DeleteReservation(ctx, client.DeleteReservationRequest{User: s.User, UUID: r.UUID}); err != nil {
			return err
		}
		fmt.Fprintf(s.Notes, "ended the reservation of %s on %s\n", volume{path: r.File}.at(r.Name), r.Machine)
	}
	return nil
}
