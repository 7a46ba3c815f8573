package gateway

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/sleep"
	"github.com/localsnap/localsnap/chunkserver/trace"
	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// The client of a disk opens the disk's reservation, by the name "disk:UUID", instead of a
// volume. The cluster keeps what is reserved for the disk, whatever becomes of gateways and
// connections (see fsm.Reservation). So the client never gets an error because of them: its
// connection is closed, and it repeats on the next one what had no answer.
//
// # Invariants
//
//   - Of a disk's connections, in all gateways, one at a time is served. The next one is
//     served when nothing of the one before can be carried out any more. If that was a
//     connection to this gateway, it has ended with all its requests; if it was to another,
//     the cluster has shut out its attachment.
//   - A connection that works is not ended for another one, unless the same client makes the
//     new one because the volume has grown. Only its end of the connection, or whoever takes the
//     disk over, can tell whether a silent client is still there.

// diskPrefix begins the names of disks. It begins no path, as paths begin with a slash.
const diskPrefix = "disk:"

// diskPause is the time between two looks at whether it is a disk's turn.
const diskPause = 100 * time.Millisecond

// Disk is the use, by one connection, of what is reserved for a disk. Its requests wait for
// its turn. Its methods are those of a volume.Volume.
type Disk struct {
	gateway     *Gateway
	reservation string
	client      Client
	found       wire.Volume
	gone        func() bool       // see OpenDisk
	ifLost      func(error) error // lost, made once

	life context.Context // ends with the use; its cause says why
	end  context.CancelCauseFunc

	attaching chan struct{} // closed when attach has returned
	ready     chan struct{} // closed when volume is there
	volume    attached
	over      chan struct{} // closed when nothing of it can be carried out any more
}

var errAnew = errors.New("its client has left this connection, and has another one")

// reservationOf returns the reservation that a name stands for.
func reservationOf(called string) (id string, ok bool) {
	text, ok := strings.CutPrefix(called, diskPrefix)
	parsed, err := uuid.Parse(text)
	return parsed.String(), ok && err == nil
}

// OpenDisk returns a use of a disk, which begins when no earlier one is left. gone reports
// whether the client has left its end of the connection, though not all that it has sent may
// have been read.
func (g *Gateway) OpenDisk(ctx context.Context, c Client, reservation string, gone func() bool) (*Disk, error) {
	ctx = trace.With(ctx, uuid.NewString())
	found, err := g.statDisk(ctx, c, reservation)
	if err != nil {
		return nil, err
	}
	d := &Disk{
		gateway: g, reservation: reservation, client: c, found: found, gone: gone,
		attaching: make(chan struct{}), ready: make(chan struct{}), over: make(chan struct{}),
	}
	d.life, d.end = context.WithCancelCause(context.WithoutCancel(ctx))
	d.ifLost = d.lost
	g.mu.Lock()
	g.disks[reservation] = append(g.disks[reservation], d)
	g.mu.Unlock()
	go func() {
		defer close(d.attaching)
		if err := d.attach(); err != nil {
			d.end(err)
		}
	}()
	return d, nil
}

func (g *Gateway) statDisk(ctx context.Context, c Client, reservation string) (wire.Volume, error) {
	v, err := g.volumes.StatReserved(ctx, reservation)
	if err == nil && !c.mayUse(v) {
		err = fmt.Errorf("disk %s %w than %s", reservation, errForbidden, c.User)
	}
	return v, err
}

// attach gets the volume when the disk's other connections are over.
func (d *Disk) attach() error {
	for ahead := d.ahead(); len(ahead) > 0; ahead = d.ahead() {
		for _, other := range ahead {
			grown := other.client == d.client && other.found.Size < d.found.Size // which takes a new connection
			if other.gone() || grown {
				other.end(errAnew)
			}
		}
		select {
		case <-ahead[0].over:
		case <-time.After(diskPause):
		case <-d.life.Done():
			return context.Cause(d.life)
		}
	}
	for {
		v, err := d.gateway.volumes.Attach(d.life, wire.Open{
			Reservation: d.reservation, Volume: d.found.ID, UUID: d.found.UUID, ReadOnly: d.found.ReadOnly,
		})
		if err == nil {
			d.volume = v
			close(d.ready)
			context.AfterFunc(v.Life(), func() { d.end(context.Cause(v.Life())) })
			return nil
		}
		if !errors.Is(err, wire.ErrOccupied) && !errors.Is(err, wire.ErrUnavailable) {
			return err
		}
		if sleep.For(d.life, diskPause) != nil {
			return context.Cause(d.life)
		}
	}
}

// ahead returns the disk's connections that came before this one.
func (d *Disk) ahead() []*Disk {
	d.gateway.mu.Lock()
	defer d.gateway.mu.Unlock()
	all := d.gateway.disks[d.reservation]
	return slices.Clone(all[:slices.Index(all, d)])
}

// serve has do work on the volume. If the volume has been lost, serve ends the Disk before it
// returns the error. So whoever gets the error can learn why from Life.
func (d *Disk) serve(ctx context.Context, do func(attached) error) error {
	select {
	case <-d.ready:
	case <-ctx.Done():
		return ctx.Err()
	case <-d.life.Done():
		return context.Cause(d.life)
	}
	return d.lost(do(d.volume))
}

// serving reports whether it is the disk's turn.
func (d *Disk) serving() bool {
	select {
	case <-d.ready:
		return d.life.Err() == nil
	default:
		return false
	}
}

// lost ends the Disk if an error says that the volume has been lost, and returns the error.
func (d *Disk) lost(err error) error {
	if errors.Is(err, volume.ErrDetached) {
		d.end(err)
	}
	return err
}

// Life ends when the use does.
func (d *Disk) Life() context.Context { return d.life }

// Size is the length in bytes as of when the connection began.
func (d *Disk) Size() uint64 { return d.found.Size }

// ReadOnly reports whether the disk can only be read.
func (d *Disk) ReadOnly() bool { return d.found.ReadOnly }

func (d *Disk) Read(ctx context.Context, off, n uint64) (data []byte, err error) {
	err = d.serve(ctx, func(v attached) (err error) { data, err = v.Read(ctx, off, n); return err })
	return data, err
}

func (d *Disk) WriteAt(ctx context.Context, p []byte, off uint64) error {
	return d.serve(ctx, func(v attached) error { return v.WriteAt(ctx, p, off) })
}

// StartRead starts a Read, if it is the disk's turn.
func (d *Disk) StartRead(ctx context.Context, off, n uint64, done func([]byte, error)) bool {
	return d.serving() && startRead(ctx, d.volume, off, n, d.ifLost, done)
}

// StartWrite starts a WriteAt, if it is the disk's turn.
func (d *Disk) StartWrite(ctx context.Context, p []byte, off uint64, done func(error)) bool {
	return d.serving() && startWrite(ctx, d.volume, p, off, d.ifLost, done)
}

func (d *Disk) Sync(ctx context.Context) error {
	return d.serve(ctx, func(v attached) error { return v.Sync(ctx) })
}

// Discard is Zero, so it also clears partial blocks. A loop device over nbdfuse turns
// write-zeroes into a trim, and its sectors can be smaller than a block.
func (d *Disk) Discard(ctx context.Context, off, n uint64) error {
	return d.Zero(ctx, off, n)
}

func (d *Disk) Zero(ctx context.Context, off, n uint64) error {
	return d.serve(ctx, func(v attached) error { return v.Zero(ctx, off, n) })
}

func (d *Disk) Extents(ctx context.Context, off, n uint64) (extents []volume.Extent, err error) {
	err = d.serve(ctx, func(v attached) (err error) { extents, err = v.Extents(ctx, off, n); return err })
	return extents, err
}

// Pace doesn't wait for a disk that is not connected yet: its requests do.
func (d *Disk) Pace(ctx context.Context, bytes uint64) error {
	select {
	case <-d.ready:
		return d.serve(ctx, func(v attached) error { return v.Pace(ctx, bytes) })
	default:
		return nil
	}
}

// Close ends the use, after every other call has returned. done reports that the client has
// said that it needs the disk no more. Another disk that waits to take its place can then do
// so.
func (d *Disk) Close(done bool) (err error) {
	d.end(errClosed)
	<-d.attaching
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	switch {
	case d.volume == nil:
	case done:
		err = d.volume.Finish(ctx)
	default:
		err = d.volume.Close(ctx)
	}
	g := d.gateway
	g.mu.Lock()
	defer g.mu.Unlock()
	close(d.over)
	g.disks[d.reservation] = slices.DeleteFunc(g.disks[d.reservation], func(other *Disk) bool { return other == d })
	if len(g.disks[d.reservation]) == 0 {
		delete(g.disks, d.reservation)
	}
	return err
}

var errClosed = errors.New("closed by its client")
