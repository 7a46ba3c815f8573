package chunkserver

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/sleep"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

const (
	// leastPause and mostPause bound the time between two attempts to reach
	// a peer or a metadata server.
	leastPause = 20 * time.Millisecond
	mostPause  = time.Second

	// pingPeriod is the time between two signs of life that are asked of a peer. Those that
	// are asked seldom are so in one of so many periods, while they answer.
	pingPeriod = 500 * time.Millisecond
	seldom     = 20
	// tooMany is the number of periods without a sign of life after which a peer is
	// silent. The metadata leader must hear of that before it hears that the peer keeps
	// copysets waiting (replica.Core.Report), or it would take the one for the other.
	tooMany = 5
)

// pause waits until it is time for the next attempt, or until ctx ends, and
// returns how long to wait after that.
func pause(ctx context.Context, now time.Duration) (next time.Duration) {
	sleep.For(ctx, now)
	return min(2*now, mostPause)
}

// peer is another chunkserver, to which one connection is kept. It only
// carries what this one says: the other answers on its own.
type peer struct {
	server *Server
	id     chunk.ChunkserverID
	ctx    context.Context // ends with the server, or when the peer has left the cluster
	leave  context.CancelFunc
	moved  chan struct{} // holds a token when address has changed
	asked  atomic.Bool   // for a sign of life, which has yet to come
	missed atomic.Int32  // periods since the last one was expected

	// Guarded by Server.mu.
	address string
	conn    *wire.Conn // the latest; nil before the first
	full    bool       // it has no room, as of the last sign of life
}

func newPeer(s *Server, id chunk.ChunkserverID, address string) *peer {
	p := &peer{server: s, id: id, address: address, moved: make(chan struct{}, 1)}
	p.ctx, p.leave = context.WithCancel(s.ctx)
	return p
}

// move has the peer looked for at another address. Server.mu must be held.
func (p *peer) move(address string) {
	if p.address == address {
		return
	}
	p.address = address
	select {
	case p.moved <- struct{}{}:
	default:
	}
}

// run keeps the connection until ctx ends.
func (p *peer) run() {
	s := p.server
	wait := leastPause
	for p.ctx.Err() == nil {
		conn, err := p.dial()
		if err != nil {
			s.log.Debug("no connection to peer", "chunkserver", p.id, "err", err)
			wait = pause(p.ctx, wait)
			continue
		}
		s.linked(p, conn)
		p.attend(conn)
		conn.Close()
		wait = leastPause
		pause(p.ctx, wait)
	}
}

// attend asks the peer for a sign of life, and returns when the connection is lost or not to
// be used any more.
func (p *peer) attend(conn *wire.Conn) {
	p.ask(conn)
	select {
	case <-conn.Done():
		p.server.log.Info("connection to peer is lost", "chunkserver", p.id, "err", conn.Err())
	case <-p.moved:
	case <-p.ctx.Done():
	}
}

// ask asks for a sign of life, unless the last one has yet to come.
func (p *peer) ask(conn *wire.Conn) {
	if conn == nil || !p.asked.CompareAndSwap(false, true) {
		return
	}
	conn.Start(wire.KindPing, nil, nil, func(sign []byte, err error) {
		p.asked.Store(false)
		if err == nil {
			p.missed.Store(0)
			p.server.hearRoom(p, sign)
		}
	})
}

// watchPeers asks peers for signs of life, and counts for how long each has given none, until
// the server stops. A time in which this process stands still does not count. Whoever shares
// no copyset with this chunkserver is asked seldom, or many chunkservers would do little
// else: that is enough to know whom copies could be moved to.
func (s *Server) watchPeers() {
	tick := time.NewTicker(pingPeriod)
	defer tick.Stop()
	for period := 0; ; period++ {
		select {
		case <-tick.C:
		case <-s.ctx.Done():
			return
		}
		for _, p := range s.due(period) {
			if p.missed.Add(1) == tooMany {
				s.ring()
			}
			p.ask(s.link(p.id))
		}
	}
}

// due returns the peers of which a sign of life is expected in a period.
func (s *Server) due(period int) (due []*peer) {
	shares := make(map[chunk.ChunkserverID]bool)
	for _, c := range s.all() {
		if members := c.members.Load(); members != nil {
			for _, m := range *members {
				shares[m.Chunkserver] = true
			}
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, p := range s.peers {
		if shares[id] || p.missed.Load() > 0 || (period+int(id))%seldom == 0 {
			due = append(due, p)
		}
	}
	return due
}

// silent returns the peers that don't answer, for whatever reason: which of them are
// gone the metadata leader finds out.
func (s *Server) silent() (silent []chunk.ChunkserverID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, p := range s.peers {
		if p.missed.Load() >= tooMany {
			silent = append(silent, id)
		}
	}
	slices.Sort(silent)
	return silent
}

func (p *peer) dial() (*wire.Conn, error) {
	s := p.server
	s.mu.Lock()
	address := p.address
	hello := wire.Hello{
		Role:        wire.RoleChunkserver,
		Cluster:     s.cluster,
		Session:     fmt.Sprintf("chunkserver %d/%x", s.id, s.incarnation),
		Chunkserver: s.id,
		Callee:      p.id,

		Rechecks: true,
	}
	s.mu.Unlock()
	return wire.Dial(p.ctx, s.cfg.Dial.To(wire.RoleChunkserver), address, hello, wire.Deaf{})
}

// peerCalls handles what a peer says on a connection that it has opened.
type peerCalls struct {
	s      *Server
	hello  wire.Hello
	broken bool // something was lost: nothing behind it may be delivered
}

func (*peerCalls) Closed(*wire.Conn, error) {}

func (p *peerCalls) Handle(r *wire.Request) {
	if p.broken {
		return
	}
	switch r.Kind {
	case wire.KindPing:
		r.Reply(p.s.alive(), nil)
	case wire.KindReplica:
		p.receive(r)
	case wire.KindSurvey:
		wire.Answer(r, p.s.survey)
	case wire.KindDataBlocks:
		wire.Answer(r, p.s.dataBlocks)
	case wire.KindPull:
		p.s.supply(r, p.hello.Chunkserver, p.s.store.Differ)
	case wire.KindRemain:
		p.s.supply(r, p.hello.Chunkserver, p.s.store.Remains)
	case wire.KindPulled:
		wire.Answer(r, func(_ context.Context, req wire.Pulled) (struct{}, error) {
			return p.s.pulled(p.hello.Chunkserver, req)
		})
	case wire.KindBlock:
		wire.Answer(r, p.s.block)
	default:
		wire.Deaf{}.Handle(r)
	}
}

// receive takes in a message to a copyset.
func (p *peerCalls) receive(r *wire.Request) {
	m, err := r.Message()
	if err == nil {
		m.Rechecks = p.hello.Rechecks
		err = p.s.copyset(m.Copyset).stepLater(replica.Receive{From: p.hello.Chunkserver, Message: m})
	}
	if err != nil {
		p.broken = true
		p.s.log.Warn("connection of peer is given up", "chunkserver", p.hello.Chunkserver, "err", err)
		p.s.running.Go(r.Conn().Close)
	}
}
