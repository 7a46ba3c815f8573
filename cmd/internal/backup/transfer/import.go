package transfer

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"syscall"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/phrase"
)

// An import uses the mark of a restore, so the cluster lets only its reservation open the volume. The
// volume is created under a temporary name and gets its path once it is marked. Clearing the mark is the
// commit point.
//
// Each run has a reservation of its own, and deleting that of an earlier run fences it. A run that continues in the
// volume of an earlier one reads its whole input again, because that may have changed (leftovers.go).

// ImportOptions describes the volume that [Cluster.Import] creates.
type ImportOptions struct {
	Volume string
	Size   int64  // in bytes; rounded up to whole GiB
	Exact  bool   // round up to a multiple of 4 KiB instead, and to at least 64 KiB
	Pool   string // empty selects the default
	Source string // name of the image, shown with the reservation

	// Data, if it is not nil, lets the import check the pool's space before it starts.
	Data DataSizer
}

// DataSizer tells how many bytes an import will write.
type DataSizer interface {
	// DataSize returns that number, or 0 if it is unknown. Unless exact is set, it may return a larger one.
	DataSize(ctx context.Context, exact bool) (uint64, error)
}

// importDevice is the format of the Device of an import's reservation: the process ID and a random ID.
const importDevice = "import %d %s"

// Import creates a volume and calls write to fill it. No other client can open the volume until write
// has succeeded and the data is durable. After a failure Import deletes the volume. If it is killed, or stopped for
// lack of space, the next Import to that path on the same machine continues in the volume or replaces it.
func (c *Cluster) Import(ctx context.Context, o ImportOptions, write func(*Disk) error) error {
	machine, err := os.Hostname()
	if err != nil {
		return err
	}
	if c, err = c.reach(ctx); err != nil {
		return err
	}
	sum := sha256.Sum256([]byte(machine + "\n" + o.Volume))
	job := importJob{Cluster: c, machine: machine, temp: beside(o.Volume, fmt.Sprintf("import-%x", sum[:16]))}
	if err := job.vacate(ctx, o.Volume, o.fits); err != nil {
		return err
	}
	if err := job.vacate(ctx, job.temp, never); err != nil {
		return err
	}
	if err := job.create(ctx, o); err != nil {
		return err
	}
	switch err := job.fill(ctx, o, write); {
	case job.stopped:
		return fmt.Errorf("%w; %s keeps the data so far, and the repeated command continues there", err, o.Volume)
	case err != nil:
		return job.abort(ctx, err)
	}
	err = send(ctx, c, c.API.MarkFile, client.MarkFileRequest{User: c.User, UUID: job.reservation.UUID})
	if err == nil {
		err = job.release(ctx, job.reservation)
	}
	if err != nil {
		return fmt.Errorf("%w; the data is written, but %s may still be unusable: repeat the command", err, o.Volume)
	}
	return nil
}

// importJob holds the state of one call to Import.
type importJob struct {
	*Cluster
	machine     string
	temp        string // path of the volume until it is marked
	reservation client.Reservation
	bytes       uint64 // that it will write at most; 0 if unknown
	stopped     bool   // the leader has stopped it for lack of space
	earlier     int64  // the size of an earlier run's volume, in which this one continues; 0 if there is none
}

func never(client.FileInfo) bool { return false }

// fits reports whether an import can continue in a volume. That of a stream grows with its input.
func (o ImportOptions) fits(v client.FileInfo) bool {
	return poolOf(v) == cmp.Or(o.Pool, defaultPool) && (o.Size == 0 && !o.Exact || v.FileLength == volumeSize(o.Size, o.Exact))
}

// create checks the space, and creates the volume under its temporary name, unless the import continues in one.
func (job *importJob) create(ctx context.Context, o ImportOptions) error {
	if job.earlier > 0 {
		return nil
	}
	if err := job.measure(ctx, o); err != nil {
		return err
	}
	request := client.CreateFileRequest{User: job.User, File: job.temp, Bytes: volumeSize(o.Size, o.Exact), PoolSet: o.Pool}
	return send(ctx, job.Cluster, job.API.CreateFile, request)
}

// measure sets job.bytes, and checks that they fit. An exact count reads the whole image, so it is made only if
// the estimate does not fit.
func (job *importJob) measure(ctx context.Context, o ImportOptions) (err error) {
	if o.Data == nil {
		return nil
	}
	for _, exact := range []bool{false, true} {
		if job.bytes, err = o.Data.DataSize(ctx, exact); err != nil {
			return err
		}
		if err = job.checkSpace(ctx, o.Pool, job.bytes); !client.Refused(err, client.InvalidStatus) {
			break
		}
	}
	return err
}

// reserve reserves and marks the volume, and moves a new one to its path.
func (job *importJob) reserve(ctx context.Context, o ImportOptions) (err error) {
	c, path := job.Cluster, job.temp
	if job.earlier > 0 {
		path = o.Volume
	}
	job.reservation, err = get(ctx, c, c.API.CreateReservation, client.CreateReservationRequest{
		User: c.User, File: path, Machine: job.machine, Device: fmt.Sprintf(importDevice, os.Getpid(), uuid.NewString()),
		Purpose: fitName(fmt.Sprintf("%s%+q", phrase.Import, o.Source)), Mark: client.Restoring,
	})
	if err != nil || job.earlier > 0 {
		return err
	}
	if err := send(ctx, c, c.API.MarkFile, client.MarkFileRequest{User: c.User, UUID: job.reservation.UUID, Mark: client.Restoring}); err != nil {
		return err
	}
	return send(ctx, c, c.API.Rename, client.RenameRequest{User: c.User, File: job.temp, Destination: o.Volume})
}

// fill reserves the volume and writes it.
func (job *importJob) fill(ctx context.Context, o ImportOptions, write func(*Disk) error) (err error) {
	c := job.Cluster
	if err := job.reserve(ctx, o); err != nil {
		return err
	}
	if job.earlier > 0 && o.Data != nil {
		if job.bytes, err = o.Data.DataSize(ctx, true); err != nil {
			return err
		}
	}
	if err := c.claimSpace(ctx, job.reservation, job.bytes); err != nil {
		job.stopped = job.earlier > 0 && client.Refused(err, client.InvalidStatus)
		return err
	}
	c = c.routeTo(ctx, job.reservation.Export())
	d := &Disk{cluster: c, device: c.openCopy(job.reservation), volume: o.Volume, size: int64(volumeSize(o.Size, o.Exact)), exact: o.Exact, earlier: job.earlier}
	defer d.device.close(true)
	if err := c.checkGateway(ctx, d.device, job.reservation); err != nil {
		return err
	}
	if job.earlier > 0 {
		if d.leftovers, err = findLeftovers(ctx, d, job.earlier); err != nil {
			return err
		}
	}
	if err := write(d); err != nil {
		if cause := d.device.space.Err(); client.Refused(cause, client.InvalidStatus) { // qemu-img reports only that a write has failed
			job.stopped = true
			return cause
		}
		return err
	}
	if d.size < job.earlier {
		return fmt.Errorf("the input is shorter than that of the interrupted import to %s: repeat the command", o.Volume)
	}
	if d.leftovers != nil {
		if err := d.leftovers.clear(ctx); err != nil {
			return err
		}
	}
	return d.flush(ctx)
}

// abort deletes the volume after a failure, unless the reservation has been taken from this import.
func (job *importJob) abort(ctx context.Context, cause error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTime)
	defer cancel()
	volume, c := job.temp, job.Cluster
	var err error
	if job.reservation.UUID != "" {
		var found client.ReservationsReply
		found, err = get(ctx, c, c.API.GetReservations, client.ReservationsRequest{User: c.User, UUID: job.reservation.UUID})
		if client.Refused(err, client.NotExist) || err == nil && len(found.Reservations) == 0 {
			return fmt.Errorf("the import was canceled by deleting its reservation: %w", cause)
		}
		if err == nil {
			volume, err = found.Reservations[0].File, job.release(ctx, job.reservation)
		}
	}
	if err == nil {
		err = job.vacate(ctx, volume, never)
	}
	if err != nil {
		return fmt.Errorf("%w; an incomplete volume remains, which repeating the command replaces: %v", cause, err)
	}
	if errors.Is(cause, context.Canceled) {
		return fmt.Errorf("the import was interrupted, and its incomplete volume was deleted: %w", cause)
	}
	return cause
}

func (job *importJob) release(ctx context.Context, r client.Reservation) error {
	return send(ctx, job.Cluster, job.API.DeleteReservation, client.DeleteReservationRequest{User: job.User, UUID: r.UUID})
}

// vacate deletes the incomplete volume of an interrupted import, unless that is reusable. It returns an error if anything else
// is at the path.
func (job *importJob) vacate(ctx context.Context, volume string, reusable func(client.FileInfo) bool) error {
	c := job.Cluster
	lookUp := func() (client.FileInfo, error) {
		found, err := get(ctx, c, c.API.ListFile, client.ListFileRequest{User: c.User, File: volume})
		if err == nil && (len(found.FileInfos) != 1 || found.FileInfos[0].Type != client.Volume) {
			err = fmt.Errorf("%s is a directory: give the path of the new volume", volume)
		}
		if err != nil {
			return client.FileInfo{}, err
		}
		return found.FileInfos[0], nil
	}
	if _, err := lookUp(); client.Refused(err, client.NotExist) {
		return nil
	} else if err != nil {
		return err
	}
	reserved, err := get(ctx, c, c.API.GetReservations, client.ReservationsRequest{User: c.User, File: volume})
	if err != nil {
		return err
	}
	exists := fmt.Errorf("%s already exists: import to another path", volume)
	ours := false
	for _, r := range reserved.Reservations {
		switch {
		case job.wasKilled(r):
			ours = true
			if err := job.release(ctx, r); err != nil {
				return err
			}
			exists = fmt.Errorf("%s already exists: %s was complete when it was interrupted, and the volume is now usable", volume, r.Purpose)
		case r.Mark == client.Restoring || volume == job.temp:
			return fmt.Errorf("%s is reserved for %s on %s: wait for it, or cancel it with localsnap reservation delete %s", volume, r.Purpose, r.Machine, r.Export())
		}
	}
	v, err := lookUp() // again, now that no earlier import can clear the mark
	if err != nil {
		return err
	}
	if v.Mark != client.Restoring && volume != job.temp {
		return exists
	}
	if ours && reusable(v) {
		job.earlier = int64(v.FileLength)
		return nil
	}
	return job.destroy(ctx, v)
}

// wasKilled reports whether a reservation belongs to an import on this machine whose process has exited.
func (job *importJob) wasKilled(r client.Reservation) bool {
	var pid int
	_, err := fmt.Sscanf(r.Device, importDevice, &pid, new(string))
	// In a container every run has the same process ID.
	return err == nil && r.Machine == job.machine && pid > 0 && (pid == os.Getpid() || errors.Is(syscall.Kill(pid, 0), syscall.ESRCH))
}

// destroy deletes a volume permanently, so that it does not take space in the recycle bin.
func (job *importJob) destroy(ctx context.Context, v client.FileInfo) error {
	c := job.Cluster
	err := c.whileOccupied(ctx, func() error {
		return send(ctx, c, c.API.DeleteFile, client.DeleteFileRequest{User: c.User, File: v.File, ID: v.ID})
	})
	if err != nil {
		return err
	}
	for f, err := range client.All(func(p client.Page) ([]client.FileInfo, error) {
		reply, err := get(ctx, c, c.API.ListFile, client.ListFileRequest{User: c.User, Dir: "/RecycleBin", Page: p})
		return reply.FileInfos, err
	}) {
		if err != nil {
			return err
		}
		if f.ID == v.ID && v.ID != "" {
			return send(ctx, c, c.API.DeleteFile, client.DeleteFileRequest{User: c.User, File: f.File})
		}
	}
	return nil
}
