package chunkserver

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/margin"
	"github.com/localsnap/localsnap/chunkserver/internal/relay"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// minBackoff and maxBackoff bound the backoff between attempts to reach a peer or a metadata
	// server.
	minBackoff = 20 * time.Millisecond
	maxBackoff = time.Second

	// pingPeriod is the interval between pings. A responsive peer is pinged only once in seldom
	// periods if it shares no copyset, and once in idlePeriods while all local copysets are idle.
	pingPeriod  = 500 * time.Millisecond
	seldom      = 5 * idlePeriods
	idlePeriods = 4
	// maxMissedPings is the number of missed pings after which a peer is reported as silent. That report
	// must reach the leader before the peer is reported as lagging (replica.Core.Report), or a
	// partition would be mistaken for a slow disk.
	maxMissedPings = 5
)

// peer is another chunkserver and the outgoing connection to it. The peer sends its own messages on
// a connection that it opens.
type peer struct {
	server  *Server
	id      chunk.ChunkserverID
	ctx     context.Context // canceled when the server stops or no longer needs the peer
	leave   context.CancelFunc
	moved   chan struct{} // signaled when address changes
	pinging atomic.Bool   // a ping is in flight
	missed  atomic.Int32  // ping periods since the last reply

	space    margin.Member
	answered atomic.Pointer[time.Time] // when the last answered ping was sent

	// Guarded by Server.mu.
	address string
	conn    *wire.Conn // the latest; nil before the first
	watched bool       // it lacked ample space at the last ping
}

func newPeer(s *Server, id chunk.ChunkserverID, address string) *peer {
	p := &peer{server: s, id: id, address: address, moved: make(chan struct{}, 1)}
	p.space.Drive = p
	p.ctx, p.leave = context.WithCancel(s.ctx)
	return p
}

// move sets the peer's address and triggers a reconnect. Server.mu must be held.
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

// run maintains the connection until ctx is canceled.
func (p *peer) run() {
	s := p.server
	defer s.unlinked(p)
	delays := sleep.Backoff{Min: minBackoff, Max: maxBackoff}
	for p.ctx.Err() == nil {
		conn, err := p.dial()
		if err != nil {
			s.log.Debug("no connection to peer", "chunkserver", p.id, "err", err)
			sleep.For(p.ctx, delays.Next())
			continue
		}
		s.linked(p, conn)
		p.monitor(conn)
		conn.Close()
		delays.Reset()
		sleep.For(p.ctx, minBackoff)
	}
}

// monitor pings the peer, and returns when the connection is lost or obsolete.
func (p *peer) monitor(conn *wire.Conn) {
	p.sendPing(conn)
	select {
	case <-conn.Done():
		p.server.log.Info("lost connection to peer", "chunkserver", p.id, "err", conn.Err())
	case <-p.moved:
	case <-p.ctx.Done():
	}
}

// sendPing sends a ping, unless one is in flight.
func (p *peer) sendPing(conn *wire.Conn) {
	if conn == nil || !p.pinging.CompareAndSwap(false, true) {
		return
	}
	sent, admitted := time.Now(), p.space.Admitted()
	conn.Start(wire.KindPing, nil, nil, func(sign []byte, err error) {
		defer p.pinging.Store(false)
		if err == nil {
			p.missed.Store(0)
			p.answered.Store(&sent)
			p.server.recordPeerSpace(p, sign, admitted)
		}
	})
}

// watchPeers pings peers and counts missed replies until the server stops. Time during which this
// process is paused does not count. Peers that share no copyset are pinged rarely, which limits the
// traffic in large clusters and suffices for choosing where replicas can move.
//
// The wall clock numbers the periods. Chunkservers whose clocks agree therefore ping each other at the same moment,
// and each wakes once for all those pings. Clocks that differ cost only more wakeups.
func (s *Server) watchPeers() {
	for sleep.For(s.ctx, sleep.UntilNext(pingPeriod)) == nil {
		period := int(time.Now().UnixNano() / int64(pingPeriod) % seldom)

		// Peers may have become silent, or have passed on a configuration with new members.
		if period%idlePeriods == 0 {
			s.choosePeers()
		}
		for _, p := range s.due(period) {
			if p.missed.Add(1) == maxMissedPings {
				s.triggerHeartbeat()
			}
			p.sendPing(s.link(p.id))
		}
	}
}

// due returns the peers to ping in a period. Pings are most of the work of an idle chunkserver. The
// first write restores their full rate, so it waits no longer for a partition to be detected than if
// that had only just begun.
func (s *Server) due(period int) (due []*peer) {
	s.mu.Lock()
	defer s.mu.Unlock()

	members := s.copysetMembers()
	membersDue := s.active.Swap(false) || period%idlePeriods == 0

	for id, p := range s.peers {
		hasTurn := membersDue
		if !members[id] {
			hasTurn = (period+int(id))%seldom == 0
		}
		if hasTurn || p.missed.Load() > 0 {
			due = append(due, p)
		}
	}
	return due
}

func (p *peer) silent() bool { return p.missed.Load() >= maxMissedPings }

// silent returns the unresponsive peers. The metadata leader determines which of them are down.
func (s *Server) silent() (silent []chunk.ChunkserverID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, p := range s.peers {
		if p.silent() {
			silent = append(silent, id)
		}
	}
	slices.Sort(silent)
	return silent
}

// dial connects to the peer. The session names the peer too: a replaced chunkserver may have the
// address of its successor, and attempts to reach it must not end the connection to the successor.
func (p *peer) dial() (*wire.Conn, error) {
	s := p.server
	s.mu.Lock()
	address := p.address
	hello := wire.Hello{
		Role:        wire.RoleChunkserver,
		Cluster:     s.cluster,
		Session:     fmt.Sprintf("chunkserver %d/%x to %d", s.id, s.incarnation, p.id),
		Chunkserver: s.id,
		Callee:      p.id,
	}
	s.mu.Unlock()
	return wire.Dial(p.ctx, s.cfg.Dial.To(wire.RoleChunkserver), address, hello, p)
}

// peerCalls handles a connection that a peer has opened.
type peerCalls struct {
	s      *Server
	conn   *wire.Conn
	hello  wire.Hello
	inbox  *relay.Inbox
	broken atomic.Bool // a message was lost, so no later one may be delivered
}

func newPeerCalls(s *Server, conn *wire.Conn, hello wire.Hello) *peerCalls {
	p := &peerCalls{s: s, conn: conn, hello: hello}
	p.inbox = relay.NewInbox(&s.payloads, p.deliver, p.requestResend)
	return p
}

func (p *peerCalls) Closed(*wire.Conn, error) { p.inbox.Close() }

func (p *peerCalls) Handle(r *wire.Request) {
	if p.broken.Load() {
		return
	}
	switch r.Kind {
	case wire.KindPing:
		r.Reply(p.s.alive(), nil)
	case wire.KindGrow:
		wire.Answer(r, p.s.grow)
	case wire.KindReplica, wire.KindRelay:
		p.receive(r)
	case wire.KindDetached:
		p.receiveDetached(r)
	case wire.KindPayload:
		p.receivePayload(r)
	case wire.KindSurvey:
		wire.Answer(r, p.s.survey)
	case wire.KindChanges:
		wire.Answer(r, p.s.changes)
	case wire.KindInspect:
		wire.Answer(r, p.s.inspect)
	case wire.KindPullAll:
		p.s.supplyAll(r, p.hello.Chunkserver)
	case wire.KindDataBlocks:
		wire.Answer(r, p.s.dataBlocks)
	case wire.KindPulled:
		wire.Answer(r, func(_ context.Context, req wire.Pulled) (struct{}, error) {
			return p.s.pulled(p.hello.Chunkserver, req)
		})
	case wire.KindPeekLayers:
		wire.Answer(r, p.s.peekLayers)
	case wire.KindPeekParts:
		p.s.peekParts(r)
	case wire.KindPeekOlder:
		p.s.peekOlder(r)
	case wire.KindRescue:
		wire.Answer(r, p.s.rescue)
	case wire.KindCompare:
		wire.Answer(r, p.s.requestComparison)
	case wire.KindCheckChunk:
		wire.Answer(r, p.s.checkChunk)
	case wire.KindBlock:
		wire.Answer(r, p.s.block)
	default:
		wire.RejectAll{}.Handle(r)
	}
}
