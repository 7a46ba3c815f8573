package disk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/quote"
	"github.com/localsnap/localsnap/internal/sleep"
)

// reserve reserves the volume for a disk that has no device.
func (m *Machine) reserve(ctx context.Context, r *record, w Wish) (reserved client.Reservation, err error) {
	if r.disk.kind().isJob() {
		return m.adopt(ctx, r, w)
	}
	if err := r.write(); err != nil { // before the cluster learns the disk's ID
		return reserved, err
	}
	volume, snapshot := chunk.SplitSnapshot(w.Volume)
	if r.disk.Copy != "" {
		clone := client.CloneRequest{User: m.User, File: volume, Name: snapshot, Destination: r.disk.Copy}
		if r.disk.kind().isPrivate() {
			clone.ExpiresIn, clone.Disposable, clone.Private = uint64(r.disk.copyLifetime()/time.Second), true, true
		}
		// The name of the copy belongs to this disk, so an existing one has only this disk's writes.
		if _, err := call(ctx, m, m.API.Clone, clone); err != nil && !client.IsRepeat(err) {
			return reserved, err
		}
		volume, snapshot = r.disk.Copy, ""
	}
	host, err := os.Hostname()
	if err != nil {
		return reserved, err
	}
	request := client.CreateReservationRequest{
		User: m.User, File: volume, Name: snapshot, Readonly: w.ReadOnly,
		Machine: cmp.Or(m.Name, host), Device: r.disk.ID, Purpose: w.Purpose, Exclusive: r.disk.kind().isPrivate(),
	}
	if !w.ReadOnly {
		request.Mark = client.Formatting // keeps the mark of an interrupted mkfs, which is then repeated
	}
	// Repeating CreateReservation would not find the disk's reservation if the host name has changed.
	err = ErrReplaced
	if r.disk.Reservation != "" {
		reserved, err = m.reservation(ctx, r.disk)
	}
	if errors.Is(err, ErrReplaced) {
		reserved, err = call(ctx, m, m.API.CreateReservation, request)
	}
	if client.Refused(err, client.Occupied) && w.PairWith != "" {
		reserved, err = m.pair(ctx, request, w)
	}
	if client.Refused(err, client.Occupied) && w.TakeOver {
		if request.After, err = m.holder(ctx, request.File+snapshotSuffix(request.Name), w); err == nil {
			reserved, err = call(ctx, m, m.API.CreateReservation, request)
		}
	}
	if err != nil {
		return reserved, err
	}
	r.disk.Reservation = reserved.UUID
	m.recordVolume(ctx, &r.disk, reserved)
	if err := r.write(); err != nil {
		return reserved, err
	}
	return m.activate(ctx, r.disk, reserved, w.TakeOver)
}

func snapshotSuffix(name string) string {
	if name == "" {
		return ""
	}
	return "@" + name
}

// reservationsOf yields the reservations of PATH or PATH@SNAPSHOT, and none if it does not exist.
func (m *Machine) reservationsOf(ctx context.Context, volume string) iter.Seq2[client.Reservation, error] {
	file, snapshot := chunk.SplitSnapshot(volume)
	return func(yield func(client.Reservation, error) bool) {
		if file == "" { // would list the reservations of all volumes
			return
		}
		for r, err := range client.All(func(p client.Page) ([]client.Reservation, error) {
			found, err := call(ctx, m, m.API.GetReservations, client.ReservationsRequest{User: m.User, File: file, Page: p})
			return found.Reservations, err
		}) {
			if client.Refused(err, client.NotExist) || (err != nil || r.Name == snapshot) && !yield(r, err) {
				return
			}
		}
	}
}

// holder returns the UUID of the reservation that holds a volume, or "" if there is none. It
// fails if w lacks the key to use the volume after a takeover.
func (m *Machine) holder(ctx context.Context, volume string, w Wish) (string, error) {
	for r, err := range m.reservationsOf(ctx, volume) {
		if err == nil {
			_, err = m.keyFor(w, r.Encrypted)
		}
		if err != nil || r.After == "" {
			return r.UUID, err
		}
	}
	return "", nil
}

// activate ensures that a reservation holds its volume and is not waiting, because I/O on its
// device would wait too. With takeOver it completes an interrupted takeover, and ends a peer.
func (m *Machine) activate(ctx context.Context, d Disk, r client.Reservation, takeOver bool) (client.Reservation, error) {
	switch {
	case takeOver && (r.After != "" || r.Doubtful || r.Peer != ""):
		return call(ctx, m, m.API.TakeOver, client.TakeOverRequest{User: m.User, UUID: r.UUID})
	case r.After == "" && !r.Doubtful:
		return r, nil
	case r.Doubtful:
		return r, fmt.Errorf("%s: the metadata was restored from a backup, and another disk may have taken over since: if none has, run localsnap attach --take-over", d.Volume)
	}
	return r, fmt.Errorf("%s is attached elsewhere and a takeover was interrupted: retry with localsnap attach --take-over", d.Volume)
}

// reservation returns the disk's reservation, or ErrReplaced if it no longer exists.
func (m *Machine) reservation(ctx context.Context, d Disk) (client.Reservation, error) {
	if d.Reservation == "" {
		return client.Reservation{}, d.replaced()
	}
	reply, err := call(ctx, m, m.API.GetReservations, client.ReservationsRequest{User: m.User, UUID: d.Reservation})
	switch {
	case client.Refused(err, client.NotExist):
		return client.Reservation{}, cmp.Or(m.checkCluster(ctx, d), d.replaced())
	case m.showsEnd(ctx, d, err):
		return client.Reservation{}, d.replaced()
	case err != nil:
		return client.Reservation{}, err
	case len(reply.Reservations) != 1:
		return client.Reservation{}, fmt.Errorf("the server returned %d reservations for %s, want one", len(reply.Reservations), d.export())
	}
	return reply.Reservations[0], nil
}

// reservationFor is like reservation, but returns ErrRenamed unless the disk holds the volume or
// snapshot that has the given path now.
func (m *Machine) reservationFor(ctx context.Context, d Disk, volume string) (client.Reservation, error) {
	reserved, err := m.reservation(ctx, d)
	if err != nil {
		return reserved, err
	}
	if d.Copy == "" {
		if now := reserved.File + snapshotSuffix(reserved.Name); now != volume {
			return reserved, fmt.Errorf("%s %w and is now %s: detach it before you attach another volume as %s", d.Volume, ErrRenamed, now, volume)
		}
		return reserved, nil
	}
	file, snapshot := chunk.SplitSnapshot(volume)
	clones, err := call(ctx, m, m.API.Children, client.ChildrenRequest{User: m.User, File: file, Name: snapshot})
	if err == nil && !slices.ContainsFunc(clones.FileInfos, func(f client.FileInfo) bool { return f.File == reserved.File }) {
		err = fmt.Errorf("the source of %s %w, or its copy was flattened: detach it first", d.Volume, ErrRenamed)
	}
	return reserved, err
}

func (d Disk) replaced() error {
	if d.kind().isDisposable() {
		return expiredError{d}
	}
	return fmt.Errorf("%s: %w and unwritten data is lost: run localsnap detach %s", d.Volume, ErrReplaced, quote.Argument(d.Volume))
}

// mark sets or clears the mark of the disk's volume.
func (m *Machine) mark(ctx context.Context, d Disk, mark client.Mark) error {
	return callNoReply(ctx, m, m.API.MarkFile, client.MarkFileRequest{User: m.User, UUID: d.Reservation, Mark: mark})
}

// release deletes the reservation and the copy of a disk whose device is gone.
func (m *Machine) release(ctx context.Context, d Disk) error {
	if m.API == nil {
		return errNoCluster
	}
	if d.Reservation == "" { // a killed attach may have created one without recording it
		volume := d.Volume
		if d.Copy != "" {
			volume = d.Copy
		}
		for r, err := range m.reservationsOf(ctx, volume) {
			if err != nil && !errors.As(err, new(*client.Error)) { // a rejected query implies a rejected reservation
				return err
			}
			if r.Device == d.ID {
				d.Reservation = r.UUID
			}
		}
	}
	if d.Reservation != "" {
		err := callNoReply(ctx, m, m.API.DeleteReservation, client.DeleteReservationRequest{User: m.User, UUID: d.Reservation})
		if m.showsEnd(ctx, d, err) { // the purge of the user, or the expiry, deletes a copy
			return nil
		}
		if err != nil {
			return err
		}
	}
	if d.kind().isPrivate() && d.VolumeID != "" {
		return m.deletePrivate(ctx, d.VolumeID)
	}
	if d.Copy == "" {
		return nil
	}
	if err := m.delete(ctx, client.DeleteFileRequest{User: m.User, File: d.Copy}); err != nil {
		return err
	}
	// Also delete the copy from the recycle bin, where its name has a numeric suffix.
	for f, err := range client.All(func(p client.Page) ([]client.FileInfo, error) {
		kept, err := call(ctx, m, m.API.ListFile, client.ListFileRequest{User: m.User, Dir: client.RecycleBin, Page: p})
		return kept.FileInfos, err
	}) {
		if err != nil {
			return err
		}
		if strings.HasPrefix(path.Base(f.File), path.Base(d.Copy)+"-") {
			return m.delete(ctx, client.DeleteFileRequest{User: m.User, File: f.File})
		}
	}
	return nil
}

// deletePrivate deletes a private copy whose reservation has ended. The next job may need its quota at once. The
// function ignores a refusal, because the cluster deletes the expired copy anyway.
func (m *Machine) deletePrivate(ctx context.Context, id string) error {
	reply, err := call(ctx, m, m.API.ListFile, client.ListFileRequest{User: m.User, ID: id})
	if err == nil && len(reply.FileInfos) == 1 && reply.FileInfos[0].Private {
		err = m.delete(ctx, client.DeleteFileRequest{User: m.User, File: reply.FileInfos[0].File, ID: id, Permanent: true})
	}

	if errors.As(err, new(*client.Error)) {
		return nil
	}
	return err
}

// delete deletes a volume if it exists, retrying until the gateway has closed it.
func (m *Machine) delete(ctx context.Context, request client.DeleteFileRequest) error {
	ctx, cancel := context.WithTimeout(ctx, m.timeout())
	defer cancel()
	for {
		err := callNoReply(ctx, m, m.API.DeleteFile, request)
		if client.Refused(err, client.NotExist) {
			return nil
		}
		if !client.Refused(err, client.Occupied) {
			return err
		}
		if sleep.For(ctx, retryPause) != nil {
			return err
		}
	}
}

// call sends one request to the cluster, within the machine's timeout.
func call[Request, Reply any](ctx context.Context, m *Machine, do func(context.Context, Request) (Reply, error), request Request) (Reply, error) {
	ctx, cancel := context.WithTimeout(ctx, m.timeout())
	defer cancel()
	return do(ctx, request)
}

// callNoReply is call for a request that returns only an error.
func callNoReply[Request any](ctx context.Context, m *Machine, do func(context.Context, Request) error, request Request) error {
	ctx, cancel := context.WithTimeout(ctx, m.timeout())
	defer cancel()
	return do(ctx, request)
}
