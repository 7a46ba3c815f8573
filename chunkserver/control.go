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
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

const (
	// heartbeatPeriod is the time between two signs of life to the leader.
	heartbeatPeriod = 500 * time.Millisecond
	// answerTimeout bounds how long a server may take to answer a greeting or a
	// heartbeat. If the leader stands still, there is soon another one, which takes
	// chunkservers for failed that don't come to it within two seconds.
	answerTimeout = time.Second
	// registerTimeout bounds how long the leader may take to register this
	// chunkserver, for which it needs other servers.
	registerTimeout = 3 * time.Second
	// duplicateTimeout is how long a new process retries while it is rejected as a duplicate. The
	// leader stops rejecting it sooner if the other process is dead.
	duplicateTimeout = 5 * time.Second
)

// keepRegistered keeps a session with the metadata leader until the server stops.
func (s *Server) keepRegistered() {
	wait, told := leastPause, ""
	var duplicateSince time.Time
	for s.ctx.Err() == nil {
		registered, err := s.servers.Seek(s.attend)
		if s.ctx.Err() != nil {
			return
		}
		switch {
		case !errors.Is(err, wire.ErrDuplicate):
			duplicateSince = time.Time{}
		case duplicateSince.IsZero():
			duplicateSince = time.Now()
		case time.Since(duplicateSince) > duplicateTimeout && !s.hasJoined():
			// If it kept retrying, this stale copy would take over at the next restart of the
			// original or leader failover. A process that has joined is the displaced original.
			s.stop(err)
			return
		}
		// A cluster is often without a leader for a while. But a person has to see to a
		// chunkserver that is not wanted.
		if why := fmt.Sprint(err); !errors.Is(err, wire.ErrForeign) && !errors.Is(err, wire.ErrDuplicate) {
			s.log.Log(s.ctx, s.servers.Told(time.Now()), "no session with the metadata leader, which is looked for", "err", err)
		} else if why != told {
			s.log.Error("this chunkserver is refused, and keeps trying", "err", err)
			told = why
		}
		if registered {
			wait = leastPause
		}
		wait = pause(s.ctx, wait)
	}
}

// hasJoined reports whether any leader has admitted this process.
func (s *Server) hasJoined() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.id != 0
}

// attend registers with a metadata server and heartbeats until the session
// ends.
func (s *Server) attend(address string) (registered bool, err error) {
	s.mu.Lock()
	hello := wire.Hello{
		Role:    wire.RoleChunkserver,
		Cluster: s.cluster,
		Session: fmt.Sprintf("%s/%x", s.store.ID(), s.incarnation),
	}
	s.mu.Unlock()
	greeting, cancel := context.WithTimeout(s.ctx, answerTimeout)
	defer cancel()
	conn, err := wire.Dial(greeting, s.cfg.Dial.To(wire.RoleServer), address, hello, leaderCalls{s})
	if err != nil {
		return false, err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(s.ctx, registerTimeout)
	defer cancel()
	req := wire.Register{
		Store: s.store.ID(), Incarnation: s.incarnation, Address: s.cfg.Address, Build: s.cfg.Build,
		Host: s.cfg.Host, Zone: s.cfg.Zone, Boot: s.boot, Format: store.Newest, Past: s.past(),
	}
	var resp wire.Registered
	if err := wire.Ask(ctx, conn, wire.KindRegister, req, &resp); err != nil {
		return false, fmt.Errorf("register: %w", err)
	}
	if err := s.join(resp.Chunkserver, resp.Cluster); err != nil {
		return false, fmt.Errorf("join: %w", err)
	}
	s.log.Info("registered", "leader", address, "chunkserver", resp.Chunkserver)
	return true, s.heartbeats(conn)
}

// past is what the store has of copysets.
func (s *Server) past() *wire.Past {
	past := new(wire.Past)
	add := func(last chunk.LSN, promised chunk.Epoch) {
		if last > 0 {
			past.Copies++
		}
		past.Promised = max(past.Promised, promised)
	}
	s.mu.Lock()
	for _, state := range s.found { // until it has joined
		add(state.Last, state.Promised)
	}
	s.mu.Unlock()
	for _, c := range s.all() {
		c.mu.Lock()
		last, _ := c.core.End()
		add(last, c.core.Promised())
		c.mu.Unlock()
	}
	return past
}

// heartbeats gives signs of life until the connection or the server ends.
func (s *Server) heartbeats(conn *wire.Conn) error {
	tick := time.NewTicker(heartbeatPeriod)
	defer tick.Stop()
	for {
		if err := s.heartbeat(conn); err != nil {
			return fmt.Errorf("heartbeat: %w", err)
		}
		select {
		case <-tick.C:
		case <-s.news:
		case <-conn.Done():
			return conn.Err()
		case <-s.ctx.Done():
			return s.ctx.Err()
		}
	}
}

func (s *Server) heartbeat(conn *wire.Conn) error {
	usage, err := s.usage()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(s.ctx, answerTimeout)
	defer cancel()
	sign := wire.Heartbeat{
		Used: usage.Used, Free: usage.Room.Bytes, Full: usage.Room.Admit(room) != nil, FreeFiles: usage.Room.Files, Files: usage.Files,
		Reports: s.reports(), Silent: s.silent(), Traffic: s.clients.Seen(), Damage: s.damage(),
	}
	sign.Crowded, sign.Cramped = s.room.Crowded()
	var heard wire.Heard
	if err := wire.Ask(ctx, conn, wire.KindHeartbeat, sign, &heard); err != nil {
		return err
	}
	s.servers.Learn(heard)
	return s.store.Advance(heard.Format)
}

// reports is what the primaries here have to tell about the members of their
// copysets.
func (s *Server) reports() (reports []wire.Report) {
	for _, c := range s.all() {
		c.mu.Lock()
		report := wire.ReportOf(c.core)
		c.mu.Unlock()
		if len(report.Synced)+len(report.Lagging) > 0 {
			reports = append(reports, report)
		}
	}
	return reports
}

// ring has the leader told at once what is new.
func (s *Server) ring() {
	select {
	case s.news <- struct{}{}:
	default:
	}
}

// leaderCalls handles what the metadata leader asks.
type leaderCalls struct{ s *Server }

func (leaderCalls) Closed(*wire.Conn, error) {}

func (h leaderCalls) Handle(r *wire.Request) {
	switch r.Kind {
	case wire.KindConfigure:
		nth := h.s.told.Add(1)
		wire.Answer(r, func(ctx context.Context, req wire.Configure) (struct{}, error) { return h.s.configure(ctx, req, nth) })
	case wire.KindSeal:
		wire.Answer(r, h.s.seal)
	case wire.KindChunks:
		wire.Answer(r, func(_ context.Context, req wire.Chunks) ([]uint32, error) {
			return h.s.store.Chunks(req.Volumes)
		})
	case wire.KindDiff:
		h.s.diff(r)
	case wire.KindDigest:
		wire.Answer(r, h.s.digest)
	case wire.KindFlatten:
		h.s.answerFlatten(r)
	case wire.KindSpace:
		wire.Answer(r, h.s.space)
	case wire.KindSubmit:
		h.s.submit(r, chunk.OpFence, chunk.OpPurge, chunk.OpFlatten)
	default:
		wire.Deaf{}.Handle(r)
	}
}

// awaitJoin waits until the answer to the registration, which the leader may
// send right before its first request, has been taken in.
func (s *Server) awaitJoin(ctx context.Context) error {
	select {
	case <-s.joined:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// configure returns when every copyset named has taken in its configuration, or
// one of a later epoch. They do so at the same time, to share the store's syncs. The request is
// the nth of its kind that has arrived.
func (s *Server) configure(ctx context.Context, req wire.Configure, nth uint64) (struct{}, error) {
	if err := s.awaitJoin(ctx); err != nil {
		return struct{}{}, err
	}
	s.meet(req.Peers, nth)
	errs := make([]error, len(req.Copysets))
	var all sync.WaitGroup
	for i, config := range req.Copysets {
		all.Go(func() { errs[i] = s.take(config) })
	}
	all.Wait()
	return struct{}{}, errors.Join(errs...)
}

// take takes in a configuration. One without a member here makes no difference if
// nothing is known of the copyset.
func (s *Server) take(config chunk.Copyset) error {
	c := s.known(config.ID)
	if config.Member(s.id) != nil {
		c = s.copyset(config.ID)
	}
	if c == nil {
		return nil
	}
	return c.step(replica.Configure{Config: config})
}

// seal returns the ends of all histories named, or an error if any copyset
// refuses.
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
			s.copyset(id).ask(func(t replica.Ticket) replica.Event {
				return replica.Seal{Ticket: t, Epoch: epoch}
			}, func(r replica.Reply) {
				mu.Lock()
				defer mu.Unlock()
				if r.Err != nil {
					errs = append(errs, fmt.Errorf("seal copyset %d: %w", id, r.Err))
					return
				}
				inSync := s.store.Whole(id)
				sealed = append(sealed, wire.Sealed{Copyset: id, Epoch: r.LastEpoch, LSN: r.Last, Whole: inSync != 0, InSync: inSync})
			})
		})
	}
	all.Wait() // a Seal is answered within its step
	slices.SortFunc(sealed, func(a, b wire.Sealed) int { return cmp.Compare(a.Copyset, b.Copyset) })
	return sealed, errors.Join(errs...)
}
