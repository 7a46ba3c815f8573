// Package gateway serves a cluster's volumes to local and remote clients. It tracks which clients
// have a volume open, checks ownership, and remembers clients that have lost a volume and may
// reconnect. nbd.go adapts it to NBD, and disk.go handles reserved disks.
//
// # Invariants
//
//   - All clients of a volume share one attachment, whichever name they opened. Names can be
//     reassigned, so open volumes are tracked by ID.
//   - All clients of a writable volume are on one machine (machine.go).
//   - A client never gets another user's volume. The gateway resolves the name, checks the
//     owner, and then opens exactly that volume. A volume's owner never changes.
//   - A client loses a volume when the cluster ends the attachment. The client may still have
//     dirty data, so it can reopen the volume only if that is unchanged (reconnect.go).
package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/trace"
	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
)

// closeTimeout bounds how long a volume's last client waits for the release. After that the
// cluster has to fence the volume.
const closeTimeout = time.Second

// errForbidden means that another user owns the volume.
var errForbidden = errors.New("belongs to another user")

// volumes is the source of a Gateway's volumes: a volume.Session, except in tests.
type volumes interface {
	List(ctx context.Context, user string) ([]string, error)
	Stat(ctx context.Context, path, snapshot string) (wire.Volume, error)
	StatReserved(ctx context.Context, reservation string) (wire.Volume, error)
	StatKey(ctx context.Context, key, machine string) (wire.Volume, error)
	Attach(ctx context.Context, req wire.Open) (attached, error)
	Keep(reservation string) (release func())
	Admit(ctx context.Context, c wire.Admission) error
	Watch(c wire.Client, disconnect func()) (stop func())
	Diff(of, base attached) (extents, error)
}

// extents describes a volume, as volume.Diff does.
type extents interface {
	Extents(ctx context.Context, off, n uint64, limit int) ([]volume.Extent, error)
}

// attached is an open volume. See volume.Volume.
type attached interface {
	use
	Line() uint64
	SetSpaceTimeout(time.Duration)
	Close(ctx context.Context) error
	Finish(ctx context.Context) error
	Wanted() context.Context
	Yield(ctx context.Context) error
}

// session adapts a volume.Session to the volumes interface.
type session struct{ *volume.Session }

func (s session) Attach(ctx context.Context, req wire.Open) (attached, error) {
	v, err := s.Session.Attach(ctx, req)
	if err != nil {
		return nil, err
	}
	return v, nil
}

// Diff compares two of the session's volumes.
func (session) Diff(of, base attached) (extents, error) {
	return of.(*volume.Volume).DiffFrom(base.(*volume.Volume))
}

// Gateway holds the volumes that the clients of one process have open. Its methods may be
// called concurrently.
type Gateway struct {
	// Identity has the revocation list for clients with certificates. It is nil without TLS. Set it before the first use.
	Identity *identity.Identity

	volumes   volumes
	reconnect time.Duration
	deadAfter time.Duration // see machine.go

	mu    sync.Mutex
	open  map[object]*attachment // guarded by mu
	lost  map[clientKey]loss     // guarded by mu; see reconnect.go
	disks map[string][]*Disk     // guarded by mu; connections by reservation, in arrival order
}

// object identifies the volume or snapshot that a name resolved to.
type object struct {
	volume   chunk.VolumeID
	snapshot string // UUID; empty for the head
}

// attachment is the shared attachment of an object. Its fields are guarded by Gateway.mu,
// except that volume does not change while clients have it.
type attachment struct {
	volume  attached
	devices map[*Device]struct{} // one per client
	busy    chan struct{}        // non-nil during open and close; closed when that ends
}

// DefaultReconnectTime exceeds the reconnect-delay commonly used with QEMU.
const DefaultReconnectTime = 90 * time.Second

// New returns a gateway to a session's volumes. A client that has lost a volume is remembered for
// reconnectTime; 0 means DefaultReconnectTime.
func New(s *volume.Session, reconnectTime time.Duration) *Gateway {
	return newGateway(session{s}, cmp.Or(reconnectTime, DefaultReconnectTime))
}

func newGateway(v volumes, reconnect time.Duration) *Gateway {
	return &Gateway{
		volumes: v, reconnect: reconnect, deadAfter: defaultDeadAfter,
		open: make(map[object]*attachment), lost: make(map[clientKey]loss), disks: make(map[string][]*Disk),
	}
}

// Client identifies a client.
type Client struct {
	Name string // recognizes the client when it reconnects
	User string // whose volumes it may use; chunk.RootUser may use all

	Machine netip.Addr // see machineOf; zero if unknown
}

func (c Client) mayUse(v wire.Volume) bool { return c.User == v.User || c.User == chunk.RootUser }

// name is a parsed "/path" or "/path@snapshot". If path is empty, snapshot is a UUID.
type name struct{ path, snapshot string }

// backupPrefix and the UUID of a snapshot form the name under which a backup reads that snapshot. A rename
// does not affect that name, and an administrator's reads from it are exempt from the volume's rate limit.
const backupPrefix = "backup:"

// parseName parses an export name. The leading slash is optional, because NBD URIs drop it. An @
// in a directory name has no special meaning.
func parseName(s string) name {
	if id, ok := uuidAfter(backupPrefix, s); ok {
		return name{snapshot: id}
	}
	if !strings.HasPrefix(s, "/") {
		s = "/" + s
	}
	path, snapshot := chunk.SplitSnapshot(s)
	return name{path, snapshot}
}

func (n name) String() string {
	if n.snapshot == "" {
		return n.path
	}
	return n.path + "@" + n.snapshot
}

// List returns the names of the volumes and snapshots that a client may use.
func (g *Gateway) List(ctx context.Context, c Client) ([]string, error) {
	switch c.User {
	case "": // an unidentified client owns nothing
		return nil, nil
	case chunk.RootUser:
		return g.volumes.List(ctx, "")
	}
	return g.volumes.List(ctx, c.User)
}

// Stat describes a volume or snapshot that the client may use.
func (g *Gateway) Stat(ctx context.Context, c Client, called string) (wire.Volume, error) {
	return g.stat(ctx, c, parseName(called))
}

func (g *Gateway) stat(ctx context.Context, c Client, n name) (wire.Volume, error) {
	if chunk.OmitsSnapshot(n.path) {
		return wire.Volume{}, fmt.Errorf("%w: %v has no snapshot name after its @", wire.ErrNotExist, n)
	}

	v, err := g.volumes.Stat(ctx, n.path, n.snapshot)
	if err == nil && !c.mayUse(v) {
		return wire.Volume{}, fmt.Errorf("%v %w than %s", n, errForbidden, c.User)
	}
	return v, err
}

// Open attaches a volume or snapshot, or joins its existing attachment. It waits while another
// client is opening or closing it. A client that has lost the volume gets wire.ErrChanged unless
// the volume is unchanged. It gets wire.ErrOccupied if another machine can write to the volume.
func (g *Gateway) Open(ctx context.Context, c Client, called string) (*Device, error) {
	return g.openName(ctx, c, parseName(called))
}

func (g *Gateway) openName(ctx context.Context, c Client, n name) (*Device, error) {
	ctx = trace.With(ctx, uuid.NewString())
	found, err := g.stat(ctx, c, n)
	if err != nil {
		return nil, err
	}
	what := object{found.FirstID(), found.UUID}
	d := &Device{gateway: g, what: what, key: clientKey{c.Name, n}, machine: c.Machine}
	giveUp := time.Now().Add(departureTime)
	for {
		g.mu.Lock()
		lost := g.lossOf(d)
		a, ok := g.open[what]
		if err := lost.checkReopen(what, a); err != nil {
			g.mu.Unlock()
			return nil, err
		}
		if !ok {
			a = &attachment{busy: make(chan struct{}), devices: make(map[*Device]struct{})}
			g.open[what] = a
			g.mu.Unlock()
			return g.attach(ctx, d, a, lost, wire.Open{
				Path: n.path, Snapshot: n.snapshot, ReadOnly: found.ReadOnly, Volume: found.FirstID(), UUID: found.UUID,
			})
		}
		occupied := a.checkMachine(d)
		if a.busy == nil && occupied == nil {
			defer g.mu.Unlock()
			return g.join(d, a), nil
		}
		busy := a.busy
		g.mu.Unlock()

		var retry <-chan time.Time
		if occupied != nil {
			if time.Now().After(giveUp) {
				return nil, occupied
			}
			retry = time.After(departurePoll)
		}
		select {
		case <-busy:
		case <-retry:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// attach attaches a resolved volume for its first client. The session verifies that the name
// still refers to it.
func (g *Gateway) attach(ctx context.Context, d *Device, a *attachment, lost *loss, req wire.Open) (*Device, error) {
	if lost != nil && req.Snapshot == "" {
		req.Line = lost.line
	}
	v, err := g.volumes.Attach(ctx, req)
	g.mu.Lock()
	defer g.mu.Unlock()
	close(a.busy)
	a.busy = nil
	if err != nil {
		delete(g.open, d.what)
		if errors.Is(err, wire.ErrChanged) {
			err = lost.refuse(err)
		}
		return nil, err
	}
	a.volume = v
	return g.join(d, a), nil
}

// join adds a client's device to an attachment, and forgets any loss of that client. mu must be
// held.
func (g *Gateway) join(d *Device, a *attachment) *Device {
	d.attached, d.attachment = a.volume, a
	a.devices[d] = struct{}{}
	delete(g.lost, d.key)
	delete(g.lost, d.machineKey())
	return d
}

// Device is one client's handle to a volume or snapshot. Its methods are those of a
// volume.Volume.
type Device struct {
	attached
	gateway    *Gateway
	what       object
	key        clientKey
	machine    netip.Addr
	attachment *attachment
}

// Close closes the handle. The last Close releases the attachment.
func (d *Device) Close() error { return d.close(false) }

// close implements Close. done reports that the client disconnected cleanly. Any other client may
// reconnect, so the leader postpones the expiry of its volume.
func (d *Device) close(done bool) error {
	g, a := d.gateway, d.attachment
	g.mu.Lock()
	g.recordLosses()
	delete(a.devices, d)
	if len(a.devices) > 0 {
		g.mu.Unlock()
		return nil
	}
	a.busy = make(chan struct{})
	g.mu.Unlock()

	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	release := a.volume.Close
	if done {
		release = a.volume.Finish
	}
	err := release(ctx)

	g.mu.Lock()
	defer g.mu.Unlock()
	close(a.busy)
	if g.open[d.what] == a {
		delete(g.open, d.what)
	}
	return err
}
