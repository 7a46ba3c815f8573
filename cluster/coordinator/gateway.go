package coordinator

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/latency"
	"github.com/localsnap/localsnap/chunkserver/meter"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/lease"
	"github.com/localsnap/localsnap/fsm"
)

// openTimeout bounds how long Open waits for a dead gateway's attachment to end.
const openTimeout = 15 * time.Second

// maxListed bounds the exports returned to a gateway, and listBatchSize is the page size for listing
// directories.
const (
	maxListed     = 10_000
	listBatchSize = 100
)

// gateway is the session of one gateway process.
type gateway struct {
	lease.Gateway
	of *gateways

	// Guarded by of.mu.
	conn     *wire.Conn                 // nil while not connected
	build    string                     // program version; empty if not reported
	traffic  map[uint64]meter.Amounts   // by attachment, as of the last heartbeat
	timings  map[uint64]latency.Timings // likewise
	worst    map[uint64]latency.Worst   // likewise
	renewed  time.Time                  // when that heartbeat arrived
	previous cluster.GatewayCounters    // of the heartbeat before

	reported bool          // it has sent wire.Held
	tooOld   error         // see refuse
	clients  []wire.Client // as of the last heartbeat, and those admitted since
}

// Handle dispatches the gateway's requests.
func (g *gateway) Handle(r *wire.Request) {
	if err := g.recordContact(); err != nil {
		r.Refuse(err)
		return
	}
	switch r.Kind {
	case wire.KindRenew:
		wire.Answer(r, g.renew)
	case wire.KindHeld:
		wire.Answer(r, g.held)
	case wire.KindOpen:
		wire.Answer(r, g.open)
	case wire.KindRelease:
		wire.Answer(r, g.release)
	case wire.KindResume:
		wire.Answer(r, g.resume)
	case wire.KindStat:
		wire.Answer(r, g.stat)
	case wire.KindList:
		wire.Answer(r, func(ctx context.Context, _ struct{}) ([]string, error) { return g.list(ctx, wire.Own{}) })
	case wire.KindAdmit:
		wire.Answer(r, g.admit)
	case wire.KindOwn:
		wire.Answer(r, g.list)
	case wire.KindMap:
		wire.Answer(r, g.copysetMap)
	default:
		wire.RejectAll{}.Handle(r)
	}
}

func (g *gateway) renew(ctx context.Context, sign wire.Renew) (answer wire.Renewed, err error) {
	arrived := time.Now()
	if len(sign.Readers) > 0 {
		err := g.of.node.Read(ctx, func(state *fsm.State) error { // a newer leader may have ended some
			for _, id := range sign.Readers {
				if _, err := state.Grant(id); err != nil {
					answer.Ended = append(answer.Ended, id)
				}
			}
			return nil
		})
		if err != nil {
			return answer, refusal(err)
		}
	}
	if sign.Limited != nil {
		if answer.Limits, err = g.of.limits(sign); err != nil {
			return answer, err
		}
	}
	if answer.Disabled, err = g.of.disabledAmong(sign.Clients); err != nil {
		return answer, err
	}
	g.of.mu.Lock()
	defer g.of.mu.Unlock()
	g.previous = cluster.GatewayCounters{Traffic: g.traffic, Timings: g.timings, Renewed: g.renewed}
	g.traffic, g.timings = sign.Traffic, sign.Timings
	g.worst, g.renewed = sign.Worst, arrived
	g.clients = sign.Clients
	answer.Heard = g.of.acknowledge()
	answer.Throttles = g.of.throttles()
	return answer, nil
}

// limits returns a gateway's rate limits, or nil if it already has the current ones.
func (gs *gateways) limits(sign wire.Renew) (limits *wire.Limits, err error) {
	err = gs.node.ReadLocal(func(state *fsm.State) error {
		if state.Limited() <= *sign.Limited {
			return nil
		}
		limits = &wire.Limits{As: state.Limited(), Of: make(map[uint64]chunk.Limit)}
		for id := range sign.Traffic {
			if l := state.LimitOf(id); l != (chunk.Limit{}) {
				limits.Of[id] = l
			}
		}
		return nil
	})
	return limits, err
}

// recordContact records a message from the gateway. It fails if the gateway was refused, or its lease has expired.
func (g *gateway) recordContact() error {
	g.of.mu.Lock()
	defer g.of.mu.Unlock()
	if g.tooOld != nil {
		return g.tooOld
	}
	if !g.of.lessor.Hear(time.Now(), g.Run) {
		return errLost
	}
	return nil
}

// Closed records that the gateway has disconnected.
func (g *gateway) Closed(conn *wire.Conn, _ error) {
	g.of.forget(conn)
	g.of.mu.Lock()
	defer g.of.mu.Unlock()
	g.conn = nil
	g.of.lessor.Close(g.Run)
}

// held ends this process's attachments that the gateway does not list. The gateway opens nothing
// before the reply, so those stem from a lost connection.
func (g *gateway) held(_ context.Context, req wire.Held) (wire.HeldReply, error) {
	if err := checkVersion("gateway", req.Build, req.Admits); err != nil {
		g.refuse(req.Build, err)
		return wire.HeldReply{}, err
	}

	held, err := g.of.attachments(g.Run)
	if err != nil {
		return wire.HeldReply{}, refusal(err)
	}
	named := make(map[uint64]bool, len(req.Attachments))
	for _, id := range req.Attachments {
		named[id] = true
	}
	g.of.mu.Lock()
	defer g.of.mu.Unlock()
	for _, id := range held {
		if !named[id] {
			g.of.lessor.Disown(id)
		}
	}
	g.build, g.reported = req.Build, true
	g.of.wake()
	return wire.HeldReply{Cluster: g.of.cluster.String()}, nil
}

// open attaches a volume or snapshot. If this gateway already has an attachment to it, the gateway
// never received that one or has abandoned it.
func (g *gateway) open(ctx context.Context, req wire.Open) (wire.Opened, error) {
	ctx, done := g.of.within(ctx)
	defer done()
	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	if err := g.of.checkIDsKnown(); err != nil {
		return wire.Opened{}, fmt.Errorf("%w: %w", wire.ErrUnavailable, err)
	}
	if err := g.of.awaitUnpaused(ctx, req); err != nil {
		return wire.Opened{}, err
	}
	if err := g.of.chunkservers.checkHeaderForOpen(ctx, req); err != nil {
		return wire.Opened{}, refusal(err)
	}
	value, err := g.of.onceVerified(ctx, func() (any, error) { return g.acquire(ctx, req) })
	if err != nil {
		return wire.Opened{}, refusal(g.of.deferUnknownDisk(req, err))
	}
	held := value.(fsm.Grant)
	volume := describe(held.Volume, held.Attachment.Snapshot, held.Attachment.ReadOnly)
	volume.PredatesLoss = held.PredatesLoss
	if !req.Names(volume) {
		return wire.Opened{}, errors.Join(errRenamed, g.drop(ctx, held))
	}
	keepsHeader, err := g.of.chunkservers.keepsHeader(held, req)
	if err == nil {
		err = g.of.chunkservers.recordHead(ctx, held)
	}
	if err != nil {
		return wire.Opened{}, errors.Join(err, g.drop(ctx, held))
	}
	g.of.log.InfoContext(ctx, "attached", "volume", held.Volume.Path, "snapshot", req.Snapshot, "disk", req.Reservation, "attachment", held.Attachment.ID, "gateway", g.Name)
	return wire.Opened{Attachment: held.Attachment.ID, Line: req.Line, Volume: volume, Stamp: stamp(held), Limit: &held.Volume.Limit, KeepsHeader: keepsHeader}, nil
}

// acquire attaches what req names, once no other attachment is in the way. Its value is the fsm.Grant.
func (g *gateway) acquire(ctx context.Context, req wire.Open) (any, error) {
	r, found := g.reservation(req)
	if found {
		if err := g.orderConnection(ctx, req, r); err != nil {
			return nil, err
		}
	}

	mayBeSecondClient := !req.Again && req.Connection == 0
	if found && mayBeSecondClient && g.keptElsewhere(ctx, r) {
		return nil, fmt.Errorf("%w: another gateway serves disk %s", wire.ErrOccupied, r.UUID)
	}
	if found && r.Peer != uuid.Nil && !r.Doubtful {
		return g.claimPaired(ctx, req, r)
	}
	return g.of.freeing(ctx, req, g.Gateway, func() (any, error) { return g.attach(ctx, req) })
}

// attach commits the requested attachment, unless another one conflicts.
func (g *gateway) attach(ctx context.Context, req wire.Open) (any, error) {
	if req.Reservation != "" {
		return g.claim(ctx, req)
	}
	attach := fsm.Attach{Path: req.Path, Snapshot: req.Snapshot, ReadOnly: req.ReadOnly, Gateway: g.Name, Session: g.Run}
	if req.Path == "" {
		var named fsm.Snapshot
		err := g.of.node.ReadLocal(func(state *fsm.State) (err error) {
			named, err = byUUID(state, req)
			return err
		})
		if err != nil {
			return nil, err
		}
		attach.Path, attach.Snapshot = named.Path, named.Name // open verifies the UUID afterward
		if named.Hidden {
			attach.Hidden = named.UUID
		}
	}
	if req.Line == 0 {
		return g.of.node.Apply(ctx, attach)
	}
	return g.of.node.Apply(ctx, fsm.Reattach{Attach: attach, Line: req.Line})
}

var errRenamed = fmt.Errorf("%w: the name now refers to a different volume or snapshot", wire.ErrNotExist)

// drop ends an attachment that was never returned to the gateway.
func (g *gateway) drop(ctx context.Context, held fsm.Grant) error {
	_, err := g.of.node.Apply(ctx, fsm.Detach{Attachment: held.Attachment.ID, Seq: held.Token.Seq})
	if err != nil { // the next review ends it
		g.of.mu.Lock()
		defer g.of.mu.Unlock()
		g.of.lessor.Disown(held.Attachment.ID)
	}
	return refusal(err)
}

// own returns an attachment, or an error unless it belongs to this gateway process.
func (g *gateway) own(attachment uint64) (held fsm.Grant, err error) {
	err = g.of.node.ReadLocal(func(state *fsm.State) (err error) {
		held, err = state.Grant(attachment)
		return err
	})
	if err != nil {
		return held, refusal(err)
	}
	if held.Attachment.Session != g.Run {
		return held, fmt.Errorf("%w: attachment %d belongs to another session", wire.ErrNotExist, attachment)
	}
	return held, nil
}

func (g *gateway) release(ctx context.Context, req wire.Release) (struct{}, error) {
	held, err := g.own(req.Attachment)
	if err != nil {
		return struct{}{}, err
	}
	if req.Final != nil {
		g.of.released.add(held, *req.Final)
	}

	ctx, done := g.of.within(ctx)
	defer done()
	_, err = g.of.node.Apply(ctx, fsm.Detach{Attachment: req.Attachment, Seq: req.Seq, Closed: req.Closed, Clock: g.of.chunkservers.clock()})
	g.of.wakeClaims()
	g.of.wakeSoon()
	return struct{}{}, refusal(err)
}

func (g *gateway) resume(ctx context.Context, req wire.Resume) (wire.Stamp, error) {
	if _, err := g.own(req.Attachment); err != nil {
		return wire.Stamp{}, err
	}
	ctx, done := g.of.within(ctx)
	defer done()
	value, err := g.of.node.Apply(ctx, fsm.Resume{Attachment: req.Attachment, Seq: req.Seq})
	if err != nil {
		return wire.Stamp{}, refusal(err)
	}
	return stamp(value.(fsm.Grant)), nil
}

func (g *gateway) stat(ctx context.Context, req wire.Open) (found wire.Volume, err error) {
	err = g.of.node.Read(ctx, func(state *fsm.State) error {
		found, err = find(state, req)
		found.Ticket = g.of.issueTicket(state, req)
		return err
	})
	return found, refusal(g.of.deferUnknownDisk(req, err))
}

// find describes the volume or snapshot that req names.
func find(state *fsm.State, req wire.Open) (wire.Volume, error) {
	if req.Reservation != "" {
		return findReserved(state, req.Reservation)
	}
	if req.Key != "" {
		return findByKey(state, req.Key, req.Machine)
	}
	if req.Path == "" {
		snapshot, err := byUUID(state, req)
		if err != nil {
			return wire.Volume{}, err
		}
		if snapshot.Hidden {
			return describeHidden(state, snapshot)
		}
		req.Path, req.Snapshot = snapshot.Path, snapshot.Name
	}
	volume, err := state.Volume(fsm.Root, req.Path)
	if err != nil || req.Snapshot == "" { // an NBD client cannot ask for read-only access, so the export decides
		return describe(volume, uuid.Nil, state.OnlyUpdatesWrite(volume)), err
	}
	snapshot, err := state.Snapshot(fsm.Root, req.Path, req.Snapshot)
	volume.Size = snapshot.Size
	return describe(volume, snapshot.UUID, true), err
}

// describeHidden names Root as the owner of a hidden snapshot, so that the gateway serves it to no other user.
func describeHidden(state *fsm.State, snapshot fsm.Snapshot) (wire.Volume, error) {
	volume, err := state.VolumeByID(snapshot.Volume)
	volume.User, volume.Size = fsm.Root, snapshot.Size
	return describe(volume, snapshot.UUID, true), err
}

// byUUID finds a snapshot that a gateway identifies only by its UUID.
func byUUID(state *fsm.State, req wire.Open) (fsm.Snapshot, error) {
	id, err := uuid.Parse(req.Snapshot)
	if err != nil {
		return fsm.Snapshot{}, fmt.Errorf("%w: neither a path nor the UUID of a snapshot", wire.ErrNotExist)
	}
	return state.ReadableSnapshot(fsm.Root, id, "")
}

// list returns the paths of one user's volumes, or of all, and their snapshots as PATH@NAME.
func (g *gateway) list(ctx context.Context, of wire.Own) (names []string, err error) {
	var walk func(state *fsm.State, dir string) error
	walk = func(state *fsm.State, dir string) error {
		for at := 0; len(names) < maxListed; at += listBatchSize {
			files, total, err := state.List(fsm.Root, dir, fsm.Page{Offset: at, Limit: listBatchSize})
			if err != nil || at >= total {
				return err
			}
			for _, file := range files {
				if directory := file.Directory; directory != nil && directory.Path != fsm.RecycleBin {
					if err := walk(state, directory.Path); err != nil {
						return err
					}
				}
				if file.Volume == nil || of.User != "" && file.Volume.User != of.User {
					continue
				}
				names = append(names, file.Volume.Path)
				snapshots, _, err := state.Snapshots(fsm.SnapshotFilter{Path: file.Volume.Path}, fsm.Page{Limit: maxListed})
				if err != nil {
					return err
				}
				for _, snapshot := range snapshots {
					if !snapshot.Hidden && snapshot.Status == fsm.SnapshotDone {
						names = append(names, file.Volume.Path+"@"+snapshot.Name)
					}
				}
			}
		}
		return nil
	}
	err = g.of.node.Read(ctx, func(state *fsm.State) error { return walk(state, "/") })
	return names[:min(len(names), maxListed)], refusal(err)
}

// copysetMap returns the current map. A gateway requests it after each open, and it has rarely changed.
func (g *gateway) copysetMap(ctx context.Context, known wire.KnownMap) (m wire.Map, err error) {
	err = g.of.node.Read(ctx, func(state *fsm.State) error {
		peers := make(map[chunk.ChunkserverID]string)
		for _, cs := range state.Chunkservers() {
			peers[cs.ID] = cs.Address
		}
		m = g.of.newMap(state.FirstRange(), g.of.chunkservers.copysetsOf(state), peers)
		if placement := state.PlacementVersion(); placement != 0 {
			m.Version = fmt.Sprintf("%s/%d", g.of.mapSeries, placement)
		}
		return nil
	})
	if err == nil && len(m.Copysets) == 0 {
		err = fmt.Errorf("%w: the cluster is waiting for its first drives", wire.ErrUnavailable)
	}

	if m.Version != "" && m.Version == known.Version {
		m.Copysets, m.Added = nil, nil
	}
	return m, refusal(err)
}

// describe converts a volume, or its snapshot if one is given, to the wire type.
func describe(v fsm.Volume, snapshot uuid.UUID, readOnly bool) wire.Volume {
	d := wire.Volume{ID: v.ID, First: v.First, User: v.User, Root: v.Root, Range: v.Range, Size: v.Size, Layout: v.Layout, ReadOnly: v.ReadOnly || v.Rescued || readOnly}
	if snapshot != uuid.Nil {
		d.UUID = snapshot.String()
	}
	return d
}

// stamp returns the token and view that an attachment's requests carry.
func stamp(c fsm.Grant) wire.Stamp {
	return wire.Stamp{Token: c.Token, View: []byte(c.View.Key())}
}

// refused reports whether err is an *fsm.Error of the given kind.
func refused(err error, kind fsm.Kind) bool {
	var refusal *fsm.Error
	return errors.As(err, &refusal) && refusal.Kind == kind
}

// refusal converts a metadata error to its wire equivalent.
func refusal(err error) error {
	var refused *fsm.Error
	switch {
	case err == nil, err == errUnfenced:
		return err
	case errors.As(err, &refused):
		switch refused.Kind {
		case fsm.NotExist, fsm.InvalidArgument, fsm.InvalidSnapshot:
			return fmt.Errorf("%w: %w", wire.ErrNotExist, err)
		case fsm.Occupied, fsm.Reserved:
			return fmt.Errorf("%w: %w", wire.ErrOccupied, err)
		case fsm.Unsupported:
			return fmt.Errorf("%w: %w", wire.ErrReadOnly, err)
		case fsm.Stale:
			return fmt.Errorf("%w: %w", wire.ErrChanged, err)
		case fsm.Unverified, fsm.Unaccepted:
			return fmt.Errorf("%w: %w", wire.ErrUnavailable, err)
		}
		return fmt.Errorf("%w: %w", chunk.ErrInvalid, err)
	case errors.Is(err, cluster.ErrNotLeader), errors.Is(err, cluster.ErrUnknown):
		return fmt.Errorf("%w: %w", wire.ErrUnavailable, err)
	}
	return err
}
