package gateway

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/trace"
	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// A disk's client opens a reservation, by the name "disk:UUID", instead of a volume. The
// reservation outlives gateways and connections (see fsm.Reservation), so their failure never
// causes an I/O error. The connection is closed instead, and the client retries its pending
// requests on the next one.
//
// # Invariants
//
//   - Across all gateways, one connection per disk is served at a time. The next one is served
//     only when no request of the previous one can still take effect: on this gateway, it has
//     ended with all its requests; on another, the cluster has fenced its attachment.
//   - A working connection is never ended in favor of a new one, unless the same client
//     reconnects because the volume has grown. Only a closed socket, a higher connection number or an
//     explicit takeover proves that a silent client is gone.
//   - From metadata format 12 on, a connection is never served after a newer one (see fsm/connection.go).

// These prefixes start the names of disks. They cannot clash with a path, which starts with a slash.
const (
	diskPrefix = "disk:" // precedes the UUID of a reservation
	keyPrefix  = "vm:"   // precedes a key, which stands for this machine's reservation that has it
)

// These options can follow a disk's name, in this order. No path has two slashes in a row, so an older gateway
// finds no volume of such a name.
const (
	timeoutInfix    = "//io-timeout=" // precedes the seconds that writes wait for space
	noStatusOption  = "//no-status"   // the export offers no block status, which qemu-nbd would query before each read
	connectionInfix = "//connection=" // precedes the number of the connection; see fsm.Supersede
)

// diskOptions are the options in an export name. A field is zero if the name omits it.
type diskOptions struct {
	timeout    time.Duration // see volume.Volume.SetSpaceTimeout
	noStatus   bool
	connection uint64
}

// cutOptions splits an export name into the name of a disk and its options. A malformed option stays in the name.
func cutOptions(called string) (disk string, options diskOptions) {
	disk, connection := cutNumber(called, connectionInfix, 63)
	disk, noStatus := strings.CutSuffix(disk, noStatusOption)
	disk, seconds := cutNumber(disk, timeoutInfix, 32)
	return disk, diskOptions{timeout: time.Duration(seconds) * time.Second, noStatus: noStatus, connection: connection}
}

func cutNumber(called, infix string, bits int) (rest string, number uint64) {
	rest, text, _ := strings.Cut(called, infix)
	number, err := strconv.ParseUint(text, 10, bits)
	if err != nil {
		return called, 0
	}
	return rest, number
}

// diskPause is the polling interval of a connection that waits to be served.
const diskPause = 100 * time.Millisecond

// Disk is one connection's handle to a reservation. Its requests wait until the connection is
// served. Its methods are those of a volume.Volume.
type Disk struct {
	gateway     *Gateway
	reservation string
	client      Client
	found       wire.Volume
	options     diskOptions
	gone        func() bool       // see OpenDisk
	ifLost      func(error) error // the method lost, bound once to avoid allocations

	life context.Context // ends with the Disk; its cause is the reason
	end  context.CancelCauseFunc

	tenure    atomic.Pointer[tenure] // the one that new requests use; see tenure.go
	admitting sync.RWMutex           // locked to replace tenure, and read-locked to register a request with it

	paired     chan struct{} // closed when the disk is known to be paired, or to have been
	markPaired func()        // closes paired, once

	stopped chan struct{} // closed when run has returned
	over    chan struct{} // closed when no request can take effect any more
}

var errSuperseded = errors.New("the client has replaced this connection with a new one")

// reservationOf returns the reservation ID in a disk's name.
func reservationOf(called string) (id string, ok bool) { return uuidAfter(diskPrefix, called) }

func uuidAfter(prefix, called string) (id string, ok bool) {
	text, ok := strings.CutPrefix(called, prefix)
	parsed, err := uuid.Parse(text)
	return parsed.String(), ok && err == nil
}

// isDisk reports whether an export name is that of a disk.
func isDisk(called string) bool {
	called, _ = cutOptions(called)
	_, byID := reservationOf(called)
	_, byKey := uuidAfter(keyPrefix, called)
	return byID || byKey
}

// resolve returns the reservation that a disk's name stands for now.
func (g *Gateway) resolve(ctx context.Context, c Client, called string) (reservation string, err error) {
	called, _ = cutOptions(called)
	if id, ok := reservationOf(called); ok {
		return id, nil
	}
	machine, err := os.Hostname()
	if err != nil {
		return "", err
	}
	key, _ := uuidAfter(keyPrefix, called)
	v, err := g.volumes.StatKey(ctx, key, machine)
	if err == nil && !c.mayUse(v) {
		return "", fmt.Errorf("%s %w than %s", called, errForbidden, c.User)
	}
	return v.Reservation, err
}

// OpenDisk opens a disk. It is served once all earlier connections have ended. gone reports
// whether the client has closed its end of the connection, even if unread data remains.
func (g *Gateway) OpenDisk(ctx context.Context, c Client, reservation string, gone func() bool) (*Disk, error) {
	return g.openDisk(ctx, c, reservation, diskOptions{}, gone)
}

func (g *Gateway) openDisk(ctx context.Context, c Client, reservation string, options diskOptions, gone func() bool) (*Disk, error) {
	ctx = trace.With(ctx, uuid.NewString())
	found, err := g.statDisk(ctx, c, reservation)
	if err != nil {
		return nil, err
	}

	d := &Disk{
		gateway: g, reservation: reservation, client: c, found: found, options: options, gone: gone,
		paired: make(chan struct{}), stopped: make(chan struct{}), over: make(chan struct{}),
	}
	d.tenure.Store(newTenure())
	d.markPaired = sync.OnceFunc(func() { close(d.paired) })
	d.life, d.end = context.WithCancelCause(context.WithoutCancel(ctx))
	d.ifLost = d.lost
	g.mu.Lock()
	g.disks[reservation] = append(g.disks[reservation], d)
	g.mu.Unlock()
	go func() {
		defer close(d.stopped)
		d.end(d.run())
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

// awaitEarlier waits for the disk's earlier connections to end.
func (d *Disk) awaitEarlier() error {
	for ahead := d.ahead(); len(ahead) > 0; ahead = d.ahead() {
		for _, other := range ahead {
			if other.options.connection > d.options.connection {
				return errSuperseded
			}
			abandoned := other.options.connection < d.options.connection
			sameClient := other.client.Name == d.client.Name && other.client.User == d.client.User
			grown := sameClient && other.found.Size < d.found.Size // growing needs a new connection
			if abandoned || other.gone() || grown {
				other.end(errSuperseded)
			}
		}
		select {
		case <-ahead[0].over:
		case <-time.After(diskPause):
		case <-d.life.Done():
			return context.Cause(d.life)
		}
	}
	return nil
}

// ahead returns the disk's connections that came before this one.
func (d *Disk) ahead() []*Disk {
	d.gateway.mu.Lock()
	defer d.gateway.mu.Unlock()
	all := d.gateway.disks[d.reservation]
	return slices.Clone(all[:slices.Index(all, d)])
}

// lost ends the Disk if err means that the volume was lost. It returns err.
func (d *Disk) lost(err error) error {
	if errors.Is(err, volume.ErrDetached) {
		d.end(err)
	}
	return err
}

// Life returns a context that ends with the Disk.
func (d *Disk) Life() context.Context { return d.life }

// Size returns the length in bytes at the time the connection was opened.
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

// ShortOfSpace is that of the volume, if this connection is being served.
func (d *Disk) ShortOfSpace() bool {
	v := d.serving()
	return v != nil && v.ShortOfSpace()
}

// StartRead starts a Read if this connection is being served.
func (d *Disk) StartRead(ctx context.Context, off, n uint64, done func([]byte, error)) bool {
	v := d.serving()
	return v != nil && startRead(ctx, v, off, n, d.ifLost, done)
}

// StartWrite starts a WriteAt if this connection is being served.
func (d *Disk) StartWrite(ctx context.Context, p []byte, off uint64, done func(error)) bool {
	v := d.serving()
	if v == nil {
		return false
	}
	r := newRelay(d.ifLost)
	r.write, r.repeat = done, diskWrite{d, ctx, p, off}
	return v.StartWrite(ctx, p, off, r.onWrite) || r.free()
}

// Sync waits until this connection is served. A paired disk does not claim the volume for it,
// because acknowledged writes are durable.
func (d *Disk) Sync(ctx context.Context) error {
	select {
	case <-d.tenure.Load().ready:
	case <-d.paired:
	case <-d.life.Done():
	case <-ctx.Done():
		return ctx.Err()
	}
	return d.ifServing(func(v attached) error { return v.Sync(ctx) })
}

// Discard is Zero, so it also clears partial blocks. A loop device over nbdfuse turns
// write-zeroes into a trim, and its sectors can be smaller than a block.
func (d *Disk) Discard(ctx context.Context, off, n uint64) error {
	return d.Zero(ctx, off, n)
}

func (d *Disk) Zero(ctx context.Context, off, n uint64) error {
	return d.serve(ctx, func(v attached) error { return v.Zero(ctx, off, n) })
}

func (d *Disk) Extents(ctx context.Context, off, n uint64, limit int) (extents []volume.Extent, err error) {
	err = d.serve(ctx, func(v attached) (err error) { extents, err = v.Extents(ctx, off, n, limit); return err })
	return extents, err
}

// Pace applies the volume's rate limit. It returns immediately if the volume is not attached
// yet, because the request itself waits for that.
func (d *Disk) Pace(ctx context.Context, bytes uint64) error {
	return d.ifServing(func(v attached) error { return v.Pace(ctx, bytes) })
}

// Close ends the Disk, after every other call has returned. done reports that the client
// disconnected cleanly, which lets a disk that waits to replace this one proceed.
func (d *Disk) Close(done bool) (err error) {
	d.end(errClosed)
	<-d.stopped
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	switch v := d.tenure.Load().volume; {
	case v == nil:
	case done:
		err = v.Finish(ctx)
	default:
		err = v.Close(ctx)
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
