package coordinator

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/google/uuid"
	"golang.org/x/time/rate"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/fsm"
)

// callTimeout bounds the wait for a chunkserver's reply.
const callTimeout = 5 * time.Second

// chunkservers holds the sessions and status of all chunkservers.
type chunkservers struct {
	*term
	patience  time.Duration  // see Config
	warnOfOld rate.Sometimes // a refused chunkserver retries every second

	mu       sync.Mutex
	fleet    *fleet.Fleet                    // status of chunkservers and copysets
	sessions map[*fleet.Session]*chunkserver // registered sessions
	calls    map[*primaryCall]struct{}       // the calls to primaries that are in flight
	limits   wire.RebuildLimits              // cached from the metadata
}

func newChunkservers(t *term, cfg fleet.Config) *chunkservers {
	return &chunkservers{
		term: t, patience: cfg.Patience, warnOfOld: rate.Sometimes{Interval: time.Minute},
		fleet: fleet.New(cfg), sessions: make(map[*fleet.Session]*chunkserver), calls: make(map[*primaryCall]struct{}),
	}
}

// chunkserver is the session of a chunkserver.
type chunkserver struct {
	of        *chunkservers
	chunkJobs *chunkJobs
	conn      *wire.Conn
	cluster   string // cluster ID in its store; empty for a new store

	// Guarded by of.mu.
	*fleet.Session
	heard   time.Time // when its last message has arrived
	traffic recentTraffic
}

// Handle dispatches the chunkserver's requests.
func (s *chunkserver) Handle(r *wire.Request) {
	s.of.recordContact(s)
	switch r.Kind {
	case wire.KindRegister:
		wire.Answer(r, s.register)
	case wire.KindHeartbeat:
		wire.Answer(r, s.heartbeat)
	case wire.KindOverwritten:
		wire.Answer(r, s.chunkJobs.purgeOverwritten)
	default:
		wire.RejectAll{}.Handle(r)
	}
}

func (s *chunkserver) heartbeat(_ context.Context, sign wire.Heartbeat) (wire.Heard, error) {
	cs := s.of
	cs.mu.Lock()
	news := cs.fleet.Heartbeat(s.Session, sign)
	s.traffic.add(time.Now(), sign.Traffic)
	limits, verify, lostWrites := cs.limits, cs.fleet.Verify(s.Session), cs.fleet.LostWrites(s.Session)
	cs.mu.Unlock()
	if news {
		cs.wake()
	}
	ack := cs.acknowledge()
	ack.Limits, ack.Verify, ack.LostWrites = limits, verify, lostWrites
	return ack, nil
}

// Closed ends the session.
func (s *chunkserver) Closed(conn *wire.Conn, err error) {
	cs := s.of
	cs.forget(conn)
	cs.mu.Lock()
	gone := s.Chunkserver
	delete(cs.sessions, s.Session)
	cs.fleet.Close(s.Session)
	cs.mu.Unlock()
	if gone.ID != 0 {
		cs.log.Info("lost chunkserver", "chunkserver", gone.ID, "address", gone.Address, "err", err)
		cs.wake()
	}
}

// recordContact records that a message arrived from a chunkserver.
func (cs *chunkservers) recordContact(s *chunkserver) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	s.heard = time.Now()
	cs.fleet.Hear(s.heard, s.Session)
}

// failingOver reports whether writes in a range may be waiting for a member that has failed, and is still in sync.
func (cs *chunkservers) failingOver(r chunk.CopysetRange) bool {
	cs.mu.Lock()
	defer cs.mu.Unlock()

	lateBefore := time.Now().Add(-cs.patience / 2)
	holdsUpWrites := func(m chunk.Member) bool {
		s := cs.chunkserver(m.Chunkserver)
		return m.State == chunk.InSync && (s == nil || s.heard.Before(lateBefore))
	}
	return slices.ContainsFunc(r.Of(cs.fleet.Copysets()), func(c chunk.Copyset) bool { return slices.ContainsFunc(c.Members, holdsUpWrites) })
}

func (s *chunkserver) register(ctx context.Context, req wire.Register) (wire.Registered, error) {
	store, err := uuid.Parse(req.Store)
	if err != nil {
		return wire.Registered{}, fmt.Errorf("%w: store %q: %w", chunk.ErrInvalid, req.Store, err)
	}
	cs := s.of
	if err := checkVersion("chunkserver", req.Build, req.RangeFences); err != nil {
		cs.warnOfOld.Do(func() {
			cs.log.Error("rejected a chunkserver", "address", req.Address, "version", req.Build, "err", err)
		})
		return wire.Registered{}, err
	}

	ctx, cancel := cs.within(ctx)
	defer cancel()
	var registration fsm.RegisterChunkserver
	var stranger *fleet.Stranger
	err = cs.node.Read(ctx, func(state *fsm.State) error {
		cs.mu.Lock()
		defer cs.mu.Unlock()
		registration, stranger = cs.fleet.Admit(state, s.cluster, store, req)
		return nil
	})
	if err != nil {
		return wire.Registered{}, refusal(err)
	}
	if stranger == nil {
		stranger = cs.olderCopy(req)
	}
	if stranger != nil {
		return wire.Registered{}, cs.refuse(ctx, store, *stranger)
	}
	if err := cs.checkDuplicate(req); err != nil {
		return wire.Registered{}, err
	}
	if err := cs.recordTombstones(ctx, req.Past); err != nil { // before it counts as reported
		return wire.Registered{}, refusal(err)
	}
	value, err := cs.node.Apply(ctx, registration)
	if err != nil {
		return wire.Registered{}, refusal(err)
	}
	known := value.(fsm.Chunkserver)
	reply := wire.Registered{Cluster: cs.cluster.String(), Chunkserver: known.ID}
	err = cs.node.ReadLocal(func(state *fsm.State) error {
		cs.mu.Lock()
		defer cs.mu.Unlock()
		if !cs.fleet.Register(time.Now(), s.Session, known, req) {
			return fmt.Errorf("%w: the session ended during registration", wire.ErrUnavailable)
		}
		cs.sessions[s.Session] = s
		reply.LostWrites, reply.Copysets = cs.fleet.Recovery(state, s.Session)
		return nil
	})
	if err != nil {
		return wire.Registered{}, err
	}
	cs.log.Info("chunkserver registered", "chunkserver", known.ID, "address", known.Address)
	cs.wake()
	return reply, nil
}

// refuse records a rejected chunkserver for the operator, and returns the error to send to it.
func (cs *chunkservers) refuse(ctx context.Context, store uuid.UUID, s fleet.Stranger) error {
	if s.Newer {
		if err := cs.reject(ctx, fsm.RejectChunkserver{Store: store, Address: s.Address}); err != nil {
			return refusal(err)
		}
	}
	cs.mu.Lock()
	defer cs.mu.Unlock()
	err := s.Refusal()
	if cs.fleet.Refuse(time.Now(), s) {
		cs.log.Error("rejected a chunkserver", "address", s.Address, "copysets", s.Copies, "err", err)
	}
	return err
}

// reject makes the rejection of a chunkserver permanent.
func (cs *chunkservers) reject(ctx context.Context, c fsm.RejectChunkserver) error {
	needed := false
	err := cs.node.ReadLocal(func(state *fsm.State) error {
		needed = !state.Rejected(c)
		return nil
	})
	if err == nil && needed {
		_, err = cs.node.Apply(ctx, c)
	}
	return err
}

// olderCopy returns a Stranger if a process runs on an older copy of another chunkserver's directory.
func (cs *chunkservers) olderCopy(req wire.Register) *fleet.Stranger {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return cs.fleet.OlderCopy(time.Now(), req)
}

// checkDuplicate rejects a process whose store is in use by a live chunkserver, or that was rolled
// back.
func (cs *chunkservers) checkDuplicate(req wire.Register) error {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	news, err := cs.fleet.Duplicate(time.Now(), req)
	if news {
		cs.log.Warn("rejected a duplicate chunkserver", "address", req.Address, "err", err)
	}
	return err
}

// chunkserver returns a chunkserver's current session, or nil if it is disconnected. mu must be
// held.
func (cs *chunkservers) chunkserver(id chunk.ChunkserverID) *chunkserver {
	return cs.sessions[cs.fleet.Sessions()[id]]
}

// connected returns the sessions of all connected chunkservers. mu must be held.
func (cs *chunkservers) connected() map[chunk.ChunkserverID]*chunkserver {
	connected := make(map[chunk.ChunkserverID]*chunkserver)
	for id, session := range cs.fleet.Sessions() {
		connected[id] = cs.sessions[session]
	}
	return connected
}
