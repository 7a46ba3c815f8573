package chunkserver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/margin"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/sleep"
	"github.com/localsnap/localsnap/internal/timebudget"
)

const (
	// heartbeatPeriod is the interval between heartbeats to the leader.
	heartbeatPeriod = timebudget.DriveHeartbeat
	// replyTimeout bounds the wait for a reply to a handshake or heartbeat. It is short because a
	// stalled leader is soon replaced, and the new one treats a chunkserver as failed unless it
	// connects within two seconds.
	replyTimeout = time.Second
	// registerTimeout bounds the wait for registration, which requires a quorum.
	registerTimeout = 3 * time.Second
	// duplicateTimeout is how long a new process retries while it is rejected as a duplicate. The
	// leader stops rejecting it sooner if the other process is dead.
	duplicateTimeout = 5 * time.Second
)

// keepRegistered maintains a session with the metadata leader until the server stops.
func (s *Server) keepRegistered() {
	delays := sleep.Backoff{Min: minBackoff, Max: maxBackoff}
	var lastRejection string
	var duplicateSince time.Time
	for s.ctx.Err() == nil {
		registered, err := s.servers.Seek(s.runSession)
		if s.ctx.Err() != nil {
			return
		}
		switch {
		case errors.Is(err, wire.ErrRolledBack): // the configurations name this process as in sync, but not its successor
			s.stop(err)
			return
		case !errors.Is(err, wire.ErrDuplicate):
			duplicateSince = time.Time{}
		case duplicateSince.IsZero():
			duplicateSince = time.Now()
		case time.Since(duplicateSince) > duplicateTimeout && !s.hasJoined():
			// If it kept retrying, this stale copy would take over at the next restart of the
			// original or leader failover. A process that has joined is the displaced original.
			s.stop(s.markDuplicate(err))
			return
		}
		// A missing leader is routine, but a rejected chunkserver needs an operator.
		if why := fmt.Sprint(err); !isRejection(err) {
			s.log.Log(s.ctx, s.servers.Told(time.Now()), "no session with the metadata leader, retrying", "err", err)
		} else if why != lastRejection {
			s.log.Error("the leader rejected this chunkserver, retrying", "err", err)
			lastRejection = why
		}
		if registered {
			delays.Reset()
		}
		sleep.For(s.ctx, delays.Next())
	}
}

// isRejection reports whether a session has failed for a reason that a retry does not remove.
func isRejection(err error) bool {
	return errors.Is(err, wire.ErrForeign) || errors.Is(err, wire.ErrDuplicate) || errors.Is(err, errOldLeader)
}

// hasJoined reports whether any leader has admitted this process.
func (s *Server) hasJoined() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.id != 0
}

// runSession registers with a metadata server and heartbeats until the session
// ends.
func (s *Server) runSession(address string) (registered bool, err error) {
	s.mu.Lock()
	hello := wire.Hello{
		Role:    wire.RoleChunkserver,
		Cluster: s.cluster,
		Session: fmt.Sprintf("%s/%x", s.store.ID(), s.incarnation),
	}
	s.mu.Unlock()
	greeting, cancel := context.WithTimeout(s.ctx, replyTimeout)
	defer cancel()
	calls := leaderCalls{s, make(chan struct{})}
	conn, err := wire.Dial(greeting, s.cfg.Dial.To(wire.RoleServer), address, hello, calls)
	if err != nil {
		return false, err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(s.ctx, registerTimeout)
	defer cancel()
	req := wire.Register{
		Store: s.store.ID(), Incarnation: s.incarnation, Address: s.cfg.Address, Build: s.cfg.Build, Medium: s.cfg.Medium,
		Host: s.cfg.Host, Zone: s.cfg.Zone, Boot: s.boot, Past: s.summarize(),
		Class: s.cfg.Class, RangeFences: true, JournalDevice: s.journalDevice(),
	}
	var resp wire.Registered
	if err := wire.Ask(ctx, conn, wire.KindRegister, req, &resp); err != nil {
		return false, fmt.Errorf("register: %w", err)
	}
	if resp.LostWrites {
		if err := s.handleLostWrites(); err != nil {
			return true, err
		}
	}
	if err := s.completeLoss(s.ctx, resp.Copysets); err != nil {
		return false, err
	}
	if err := s.join(resp.Chunkserver, resp.Cluster); err != nil {
		return false, fmt.Errorf("join: %w", err)
	}
	close(calls.registered)
	s.leader.Store(conn)
	s.log.Info("registered", "leader", address, "chunkserver", resp.Chunkserver)
	return true, s.heartbeats(conn)
}

// heartbeats sends heartbeats until the connection or the server ends.
func (s *Server) heartbeats(conn *wire.Conn) error {
	tick := time.NewTicker(heartbeatPeriod)
	defer tick.Stop()
	sent := make(map[chunk.CopysetID]wire.Position)
	for {
		if err := s.heartbeat(conn, s.positions(sent)); err != nil {
			return fmt.Errorf("heartbeat: %w", err)
		}
		select {
		case <-tick.C:
		case <-s.heartbeatDue:
		case <-conn.Done():
			return conn.Err()
		case <-s.ctx.Done():
			return s.ctx.Err()
		}
	}
}

func (s *Server) heartbeat(conn *wire.Conn, positions []wire.Position) error {
	usage, err := s.usage()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(s.ctx, replyTimeout)
	defer cancel()
	sign := wire.Heartbeat{
		Used: usage.Used, Free: usage.Room.Bytes, Full: margin.Full(usage.Room), FreeFiles: usage.Room.Files, Files: usage.Files,
		Reports: s.reports(), Silent: s.silent(), Traffic: s.clients.Seen(), Damage: s.damage(), Disk: s.diskLoad(), Positions: positions,
		System: s.cfg.System, Links: s.linkReports(), Isolated: s.cfg.Paths != nil && s.cfg.Paths.Isolated(),
	}
	sign.Size, sign.Index, sign.Stored = usage.Size, usage.Index, s.storedWrites()
	sign.Crowded, sign.Cramped = s.room.Crowded()
	sign.Margin, sign.NeedMargin = marginOf(usage), s.room.NeedMargin()
	sign.JournalDevice, sign.Gaps, sign.Unscrubbed = s.journalDevice(), s.countGaps(), s.store.Unscrubbed()
	s.addStoreFaults(&sign)
	conversion := s.store.Conversion()
	sign.Format, sign.Converting, sign.Converted = s.store.Format(), conversion.Active, conversion.Done
	sign.Rebuild = s.progress.report(s.room.Claimed())
	sign.Differences = s.compared.Load().differences
	var report uint64
	sign.Unreadable, report = s.unreadable.next()
	var ack wire.Heard
	if err := wire.Ask(ctx, conn, wire.KindHeartbeat, sign, &ack); err != nil {
		return err
	}
	s.servers.Learn(ack)
	s.margins.Store(true)
	s.pace.setLimits(ack.Limits)
	s.unreadable.heard(report, ack.Verify)
	if ack.LostWrites {
		return s.handleLostWrites()
	}
	return nil
}

// triggerHeartbeat triggers an immediate heartbeat.
func (s *Server) triggerHeartbeat() {
	select {
	case s.heartbeatDue <- struct{}{}:
	default:
	}
}

// leaderCalls handles requests from the metadata leader.
type leaderCalls struct {
	s          *Server
	registered chan struct{} // closed once this leader has confirmed the chunkserver's ID
}

// awaitRegistration waits until the reply to this connection's registration has been processed.
// Restored metadata may give the chunkserver another ID. Under its old one, it would not find itself
// in configurations, and would drop its replicas.
func (h leaderCalls) awaitRegistration(ctx context.Context) error {
	select {
	case <-h.registered:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (leaderCalls) Closed(*wire.Conn, error) {}

func (h leaderCalls) Handle(r *wire.Request) {
	switch r.Kind {
	case wire.KindConfigure:
		nth := h.s.configureSeq.Add(1)
		wire.Answer(r, func(ctx context.Context, req wire.Configure) (struct{}, error) {
			if err := h.awaitRegistration(ctx); err != nil {
				return struct{}{}, err
			}
			return h.s.configure(ctx, req, nth)
		})
	case wire.KindSeal:
		wire.Answer(r, h.s.seal)
	case wire.KindChunks:
		wire.Answer(r, func(_ context.Context, req wire.Chunks) ([]uint32, error) {
			return h.s.store.Chunks(req.Volumes)
		})
	case wire.KindRead:
		if q := h.s.newReadRequest(r, chunk.BlockSize); q != nil {
			q.readAsync(q.blocks)
		}
	case wire.KindDiff:
		h.s.diff(r)
	case wire.KindDigest:
		wire.Answer(r, h.s.digest)
	case wire.KindCompare:
		wire.Answer(r, h.s.requestComparison)
	case wire.KindFlatten, wire.KindCheckedFlatten:
		h.s.answerFlatten(r)
	case wire.KindPurge:
		wire.Answer(r, h.s.purge)
	case wire.KindFindClean:
		wire.Answer(r, h.s.findClean)
	case wire.KindAcceptOlder:
		wire.Answer(r, h.s.acceptOlder)
	case wire.KindFenceRanges:
		wire.Answer(r, h.s.fenceRanges)
	case wire.KindStoreLiveness:
		wire.Answer(r, h.s.storeLiveness)
	case wire.KindReadLiveness:
		wire.Answer(r, h.s.readLiveness)
	case wire.KindSpace:
		wire.Answer(r, h.s.space)
	case wire.KindSubmit:
		h.s.submit(r, chunk.OpFence, chunk.OpPurge, chunk.OpFlatten)
	default:
		wire.RejectAll{}.Handle(r)
	}
}

// awaitJoin waits until the registration reply has been processed. The leader's first request may
// follow that reply immediately.
func (s *Server) awaitJoin(ctx context.Context) error {
	select {
	case <-s.joined:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// configure applies configurations, and returns when each copyset has the given epoch or a later
// one. Copysets are configured concurrently so that they share the store's fsyncs. nth numbers the
// request in arrival order.
func (s *Server) configure(ctx context.Context, req wire.Configure, nth uint64) (struct{}, error) {
	s.updateAddresses(req.Peers, nth)
	s.choosePeers()

	errs := make([]error, len(req.Copysets))
	var all sync.WaitGroup
	for i, config := range req.Copysets {
		all.Go(func() { errs[i] = s.applyConfig(config) })
	}
	all.Wait()

	// The configurations may have named new members.
	s.choosePeers()
	return struct{}{}, errors.Join(errs...)
}

// applyConfig applies one configuration. It ignores an unknown copyset of which this chunkserver is not a
// member.
func (s *Server) applyConfig(config chunk.Copyset) error {
	c := s.known(config.ID)
	if config.Member(s.id) != nil {
		c = s.copyset(config.ID)
	}
	if c == nil {
		return nil
	}
	return c.step(replica.Configure{Config: config})
}

// seal seals the listed copysets and returns the ends of their histories. It returns an error if
// any copyset rejects the epoch.
func (s *Server) seal(ctx context.Context, req wire.Seal) ([]wire.Sealed, error) {
	if err := s.awaitJoin(ctx); err != nil {
		return nil, err
	}
	var all sync.WaitGroup
	var mu sync.Mutex
	var sealed []wire.Sealed
	var errs []error
	for id, epoch := range req.Epochs {
		all.Go(func() {
			s.copyset(id).request(func(t replica.Ticket) replica.Event {
				return replica.Seal{Ticket: t, Epoch: epoch}
			}, func(r replica.Reply) {
				mu.Lock()
				defer mu.Unlock()
				if r.Err != nil {
					errs = append(errs, fmt.Errorf("seal copyset %d: %w", id, r.Err))
					return
				}
				inSync := s.store.Whole(id)
				sealed = append(sealed, wire.Sealed{
					Copyset: id, Epoch: r.LastEpoch, LSN: r.Last, Term: r.Term, Whole: inSync != 0, InSync: inSync, Loss: r.Loss, Gap: r.Gap,
					Resumption: r.Resumption,
				})
			})
		})
	}
	all.Wait() // a Seal is answered within its step
	slices.SortFunc(sealed, func(a, b wire.Sealed) int { return cmp.Compare(a.Copyset, b.Copyset) })
	return sealed, errors.Join(errs...)
}
