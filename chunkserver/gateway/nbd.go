package gateway

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/internal/hangup"
	"github.com/localsnap/localsnap/internal/local"
)

// ExportsOf returns the exports that a connection's client may use.
func (g *Gateway) ExportsOf(conn net.Conn) nbd.Exports {
	client := clientOf(conn)
	client.Machine = machineOf(conn)
	return exports{gateway: g, client: client, conn: conn, holder: holderOf(conn)}
}

// SharedExportsOf is ExportsOf for a Unix socket that other users can open, such as the one
// that runs virtual machines. They can use only reserved disks whose names they know. Root and
// the gateway's own user can use everything.
func (g *Gateway) SharedExportsOf(conn net.Conn) nbd.Exports {
	if unix, ok := conn.(*net.UnixConn); ok {
		if user, err := local.UserOf(unix); err == nil && (user == 0 || int(user) == os.Geteuid()) {
			return g.ExportsOf(conn)
		}
	}
	return disksOnly{g.ExportsOf(conn)}
}

// disksOnly restricts exports to reserved disks.
type disksOnly struct{ all nbd.Exports }

var errDisksOnly = fmt.Errorf("%w: the socket's group can open only reserved disks; see localsnap reservation create", nbd.ErrForbidden)

func (disksOnly) List(context.Context) ([]string, error) { return nil, nil }

func (e disksOnly) Stat(ctx context.Context, name string) (nbd.Info, error) {
	if !isDisk(name) {
		return nbd.Info{}, errDisksOnly
	}
	return e.all.Stat(ctx, name)
}

func (e disksOnly) Open(ctx context.Context, name string) (nbd.Device, error) {
	if !isDisk(name) {
		return nil, errDisksOnly
	}
	return e.all.Open(ctx, name)
}

// clientOf identifies a connection's client. A certificate grants access to the volumes of the
// user that it names, or to all volumes for an administrator. Without TLS, every client has
// access to all volumes.
//
// NBD has no client identity, so a reconnecting client is recognized by its certificate, its
// local user ID or its IP address.
func clientOf(conn net.Conn) Client {
	if secured, ok := conn.(interface{ ConnectionState() tls.ConnectionState }); ok {
		state := secured.ConnectionState()
		c := Client{}
		if peer, known := identity.PeerOf(state); known {
			c = Client{Name: "certificate " + state.PeerCertificates[0].SerialNumber.Text(16), User: peer.Name}
			if peer.Is(identity.Admin) {
				c.User = chunk.RootUser
			}
		}
		return c
	}
	c := Client{User: chunk.RootUser}
	if near, ok := conn.(*net.UnixConn); ok {
		if user, err := local.UserOf(near); err == nil {
			c.Name = fmt.Sprintf("user %d", user)
		}
	} else if address, ok := conn.RemoteAddr().(*net.TCPAddr); ok {
		c.Name = "address " + address.IP.String()
	}
	return c
}

// exports is one NBD client's view of a Gateway.
type exports struct {
	gateway *Gateway
	client  Client
	conn    net.Conn
	holder  string // the user whose credential the client has shown, or ""; see disabled.go
}

func (e exports) List(ctx context.Context) ([]string, error) {
	if err := e.checkEnabled(ctx); err != nil {
		return nil, err
	}
	names, err := e.gateway.List(ctx, e.client)
	return names, nbdError(err)
}

func (e exports) Stat(ctx context.Context, name string) (nbd.Info, error) {
	if err := e.checkEnabled(ctx); err != nil {
		return nbd.Info{}, err
	}
	if isDisk(name) {
		reservation, err := e.gateway.resolve(ctx, e.client, name)
		if err != nil {
			return nbd.Info{}, nbdError(err)
		}
		v, err := e.gateway.statDisk(ctx, e.client, reservation)
		_, options := cutOptions(name)
		return nbd.Info{Size: int64(v.Size), ReadOnly: v.ReadOnly, Single: true, NoStatus: options.noStatus}, nbdError(err)
	}
	v, err := e.gateway.Stat(ctx, e.client, name)
	return nbd.Info{Size: int64(v.Size), ReadOnly: v.ReadOnly}, nbdError(err)
}

func (e exports) Open(ctx context.Context, name string) (nbd.Device, error) {
	if err := e.checkEnabled(ctx); err != nil {
		return nil, err
	}
	if isDisk(name) {
		reservation, err := e.gateway.resolve(ctx, e.client, name)
		if err != nil {
			return nil, nbdError(err)
		}
		_, options := cutOptions(name)
		d, err := e.gateway.openDisk(ctx, e.client, reservation, options, func() bool { return hangup.Received(e.conn) })
		if err != nil {
			return nil, nbdError(err)
		}
		return e.watch(ctx, device{use: d, single: true, close: d.Close}, wire.Client{Reservation: reservation})
	}
	d, err := e.gateway.Open(ctx, e.client, name)
	if err != nil {
		return nil, nbdError(err)
	}
	_, isBackup := uuidAfter(backupPrefix, name)
	unlimited := isBackup && e.client.User == chunk.RootUser
	return e.watch(ctx, device{use: d, unlimited: unlimited, close: e.gateway.watchMachine(d, e.conn)}, wire.Client{Volume: d.what.volume, Snapshot: d.what.snapshot})
}

// use is the methods that Device and Disk share with the underlying volume.
type use interface {
	Life() context.Context
	Size() uint64
	ReadOnly() bool
	Read(ctx context.Context, off, n uint64) ([]byte, error)
	WriteAt(ctx context.Context, p []byte, off uint64) error
	starter
	Sync(ctx context.Context) error
	Discard(ctx context.Context, off, n uint64) error
	Zero(ctx context.Context, off, n uint64) error
	Extents(ctx context.Context, off, n uint64, limit int) ([]volume.Extent, error)
	Pace(ctx context.Context, bytes uint64) error
	ShortOfSpace() bool
}

// device adapts a Device or Disk to nbd.Device.
type device struct {
	use
	single    bool
	unlimited bool // the volume's rate limit does not apply
	close     func(done bool) error
}

func (d device) Info() nbd.Info {
	return nbd.Info{Size: int64(d.Size()), ReadOnly: d.ReadOnly(), Single: d.single}
}

func (d device) Read(ctx context.Context, off, n int64) ([]byte, error) {
	data, err := d.use.Read(ctx, uint64(off), uint64(n))
	return data, nbdError(err)
}

func (d device) WriteAt(ctx context.Context, p []byte, off int64) error {
	return nbdError(d.use.WriteAt(ctx, p, uint64(off)))
}

// StartRead and StartWrite implement nbd.Prompt, which requires every write to be durable.

func (d device) StartRead(ctx context.Context, off, n int64, done func([]byte, error)) bool {
	return startRead(ctx, d.use, uint64(off), uint64(n), nbdError, done)
}

func (d device) StartWrite(ctx context.Context, p []byte, off int64, done func(error)) bool {
	return startWrite(ctx, d.use, p, uint64(off), nbdError, done)
}

func (d device) Pace(ctx context.Context, n int64) error {
	if d.unlimited {
		return nil
	}
	return nbdError(d.use.Pace(ctx, uint64(n)))
}

func (d device) Flush(ctx context.Context) error { return nbdError(d.Sync(ctx)) }

// Flushed implements nbd.Durable. A volume's Sync never blocks, but that of a Disk may wait for its volume.
func (d device) Flushed() bool {
	if disk, ok := d.use.(*Disk); ok {
		v := disk.serving()
		return v != nil && v.Sync(context.Background()) == nil
	}
	return d.Sync(context.Background()) == nil
}

func (d device) Discard(ctx context.Context, off, n int64) error {
	return nbdError(d.use.Discard(ctx, uint64(off), uint64(n)))
}

// Zero frees the space even without punch (see docs/reference/limits.md). QEMU omits punch by default,
// so writing zeros would be slow and fill disks. It would also guarantee nothing: after the next
// snapshot, a write needs new space anyway.
func (d device) Zero(ctx context.Context, off, n int64, _ bool) error {
	return nbdError(d.use.Zero(ctx, uint64(off), uint64(n)))
}

func (d device) Extents(ctx context.Context, off, n int64, limit int) ([]nbd.Extent, error) {
	runs, err := d.use.Extents(ctx, uint64(off), uint64(n), limit)
	if err != nil {
		return nil, nbdError(err)
	}
	extents := make([]nbd.Extent, len(runs))
	for i, run := range runs {
		extents[i] = nbd.Extent{Length: int64(run.Len), Hole: !run.Data, Zero: !run.Data}
	}
	return extents, nil
}

func (d device) Close(done bool) error { return nbdError(d.close(done)) }

// meanings maps volume errors to NBD errors. It is searched in order, because ErrDetached may
// wrap another listed error. Any other error becomes EIO.
var meanings = []struct{ err, meaning error }{
	{volume.ErrDetached, nbd.ErrShutdown},
	{chunk.ErrInvalid, nbd.ErrInvalid},
	{chunk.ErrNoSpace, nbd.ErrNoSpace},
	{wire.ErrReadOnly, nbd.ErrReadOnly},
	{volume.ErrRemovesHeader, nbd.ErrForbidden},
	{wire.ErrNotExist, nbd.ErrUnknownExport},
	{wire.ErrOccupied, nbd.ErrBusy},
	{wire.ErrChanged, nbd.ErrBusy},
	{wire.ErrUnavailable, nbd.ErrShutdown},
	{errForbidden, nbd.ErrForbidden},
	{volume.ErrDisabled, nbd.ErrForbidden},
}

// nbdError wraps err in the matching NBD error, and keeps its text.
func nbdError(err error) error {
	if err == nil {
		return nil
	}
	for _, m := range meanings {
		if errors.Is(err, m.err) {
			return fmt.Errorf("%w: %w", m.meaning, err)
		}
	}
	return err
}
