// Package gateway offers the volumes of a cluster to clients on this machine and beyond. It
// knows which clients have a volume open, who owns it, and which client has lost one and may
// come back. NBD is one way to reach it (nbd.go). What is reserved for a disk is used in
// another way (disk.go).
//
// # Invariants
//
//   - A volume has one attachment here, which all its clients share, whatever name they have
//     opened it by. Names change hands; what is open is known by its IDs.
//   - Nobody gets a volume of somebody else. The gateway looks at the owner of what a name
//     leads to, and then opens only that very volume. A volume never changes its owner.
//   - A client loses a volume when the cluster ends the attachment. The client may hold data
//     that it has yet to write, so it gets the volume back only as it left it (return.go).
package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/trace"
	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// closeTimeout bounds how long the last client of a volume waits for it to be given
// back. If it takes longer the cluster fences the volume.
const closeTimeout = time.Second

// errForbidden: the volume belongs to somebody else.
var errForbidden = errors.New("belongs to another user")

// volumes is where a Gateway has its volumes from; in real life a volume.Session.
type volumes interface {
	List(ctx context.Context, user string) ([]string, error)
	Stat(ctx context.Context, path, snapshot string) (wire.Volume, error)
	StatReserved(ctx context.Context, reservation string) (wire.Volume, error)
	Attach(ctx context.Context, req wire.Open) (attached, error)
	Diff(of, base attached) (extents, error)
}

// extents describes a volume, as volume.Diff does.
type extents interface {
	Extents(ctx context.Context, off, n uint64) ([]volume.Extent, error)
}

// attached is an open volume, as volume.Volume describes it.
type attached interface {
	use
	Line() uint64
	Close(ctx context.Context) error
	Finish(ctx context.Context) error
}

// session is a volume.Session with the methods of volumes.
type session struct{ *volume.Session }

func (s session) Attach(ctx context.Context, req wire.Open) (attached, error) {
	v, err := s.Session.Attach(ctx, req)
	if err != nil {
		return nil, err
	}
	return v, nil
}

// Diff returns what tells where two of the session's volumes differ.
func (session) Diff(of, base attached) (extents, error) {
	return of.(*volume.Volume).DiffFrom(base.(*volume.Volume))
}

// Gateway holds the volumes that the clients of one process have open. Its methods may be
// called concurrently.
type Gateway struct {
	volumes   volumes
	reconnect time.Duration

	mu    sync.Mutex
	open  map[object]*attachment // guarded by mu
	lost  map[claim]loss         // likewise; see return.go
	disks map[string][]*Disk     // likewise: connections by reservation, in the order in which they came
}

// object is what a name has led to.
type object struct {
	volume   chunk.VolumeID
	snapshot string // its UUID, or its name where the leader is older and does not tell that; empty for the head
}

// attachment is the one attachment of an object. Its fields are guarded by Gateway.mu,
// except that volume does not change while clients have it.
type attachment struct {
	volume  attached
	devices map[*Device]struct{} // those of its clients
	busy    chan struct{}        // not nil while it is being opened or closed; closed afterwards
}

// DefaultReconnectTime is more than the reconnect-delay that QEMU is mostly given.
const DefaultReconnectTime = 90 * time.Second

// New returns a gateway to the volumes that a session reaches. A client that has lost a volume
// may try for reconnectTime to get it back; 0 means DefaultReconnectTime.
func New(s *volume.Session, reconnectTime time.Duration) *Gateway {
	return newGateway(session{s}, cmp.Or(reconnectTime, DefaultReconnectTime))
}

func newGateway(v volumes, reconnect time.Duration) *Gateway {
	return &Gateway{
		volumes: v, reconnect: reconnect,
		open: make(map[object]*attachment), lost: make(map[claim]loss), disks: make(map[string][]*Disk),
	}
}

// Client tells who uses volumes.
type Client struct {
	Name string // by which it is known when it comes back
	User string // whose volumes it may use; all if that is fsm.Root
}

func (c Client) mayUse(v wire.Volume) bool { return c.User == v.User || c.User == fsm.Root }

// name is the name of a volume ("/path") or of a snapshot ("/path@snapshot") in its
// parts. Without a path it is the UUID of a snapshot.
type name struct{ path, snapshot string }

// parseName takes a name apart. URIs swallow the first slash of a name, so it may be
// missing. An @ in the name of a directory means nothing.
func parseName(s string) name {
	if !strings.HasPrefix(s, "/") {
		s = "/" + s
	}
	path, snapshot := fsm.SplitSnapshot(s)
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
	case "": // a client without a name owns nothing
		return nil, nil
	case fsm.Root:
		return g.volumes.List(ctx, "")
	}
	return g.volumes.List(ctx, c.User)
}

// Stat describes a volume or snapshot that the client may use.
func (g *Gateway) Stat(ctx context.Context, c Client, called string) (wire.Volume, error) {
	return g.stat(ctx, c, parseName(called))
}

func (g *Gateway) stat(ctx context.Context, c Client, n name) (wire.Volume, error) {
	v, err := g.volumes.Stat(ctx, n.path, n.snapshot)
	if err == nil && !c.mayUse(v) {
		return wire.Volume{}, fmt.Errorf("%v %w than %s", n, errForbidden, c.User)
	}
	return v, err
}

// Open attaches a volume or snapshot, or joins the clients that have it open. While it is
// being opened or closed for another client, Open waits. A client that has lost the volume
// gets it only as it was left to that client; else the error is wire.ErrChanged.
func (g *Gateway) Open(ctx context.Context, c Client, called string) (*Device, error) {
	return g.openName(ctx, c, parseName(called))
}

func (g *Gateway) openName(ctx context.Context, c Client, n name) (*Device, error) {
	ctx = trace.With(ctx, uuid.NewString())
	found, err := g.stat(ctx, c, n)
	if err != nil {
		return nil, err
	}
	what := object{found.ID, found.UUID}
	if n.snapshot != "" && found.UUID == "" {
		what.snapshot = n.snapshot
	}
	d := &Device{gateway: g, what: what, claim: claim{c.Name, n}}
	for {
		g.mu.Lock()
		lost := g.lossOf(d.claim)
		a, ok := g.open[what]
		if err := lost.bars(what, a); err != nil {
			g.mu.Unlock()
			return nil, err
		}
		if !ok {
			a = &attachment{busy: make(chan struct{}), devices: make(map[*Device]struct{})}
			g.open[what] = a
			g.mu.Unlock()
			return g.attach(ctx, d, a, lost, wire.Open{
				Path: n.path, Snapshot: n.snapshot, ReadOnly: found.ReadOnly, Volume: found.ID, UUID: found.UUID,
			})
		}
		if a.busy == nil {
			defer g.mu.Unlock()
			return g.join(d, a), nil
		}
		busy := a.busy
		g.mu.Unlock()
		select {
		case <-busy:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// attach opens what a name has led to, for the first of its clients. The session sees to it
// that this is still what was asked for.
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

// join gives a client its device of an attachment. The client then has back what it had lost.
// mu must be held.
func (g *Gateway) join(d *Device, a *attachment) *Device {
	d.attached, d.attachment = a.volume, a
	a.devices[d] = struct{}{}
	delete(g.lost, d.claim)
	return d
}

// Device is one client's use of a volume or snapshot. Its methods are those of a
// volume.Volume.
type Device struct {
	attached
	gateway    *Gateway
	what       object
	claim      claim
	attachment *attachment
}

// Close ends the client's use. The last one gives the volume back.
func (d *Device) Close() error {
	g, a := d.gateway, d.attachment
	g.mu.Lock()
	g.noteLosses()
	delete(a.devices, d)
	if len(a.devices) > 0 {
		g.mu.Unlock()
		return nil
	}
	a.busy = make(chan struct{})
	g.mu.Unlock()

	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	err := a.volume.Close(ctx)

	g.mu.Lock()
	defer g.mu.Unlock()
	close(a.busy)
	if g.open[d.what] == a {
		delete(g.open, d.what)
	}
	return err
}
