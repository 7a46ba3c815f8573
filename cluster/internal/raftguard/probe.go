package raftguard

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// A probe is an additional heartbeat, for a caller that waits for replies. The library's VerifyLeader sends
// such heartbeats too, but only from its main loop, which waits for the disk during each write.
//
// A probe has the sender and the term of the library's latest request to the same member. So it equals a
// heartbeat of a term that this member has led, and Raft tolerates a duplicate of that at any time.

// probers holds one prober for each member to which the library has sent a request.
type probers struct {
	mu sync.Mutex // also guards the probers' heartbeats, and orders their starts before the shutdown
	of map[raft.ServerID]*prober
}

// A prober sends one probe at a time, so the callers that arrive meanwhile share the next one.
type prober struct {
	id        raft.ServerID
	wanted    signal
	missed    signal // a heartbeat of the library has failed
	address   raft.ServerAddress
	heartbeat raft.AppendEntriesRequest

	// Commit notices (notice.go) have a goroutine of their own, because a follower's reply waits for its disk.
	noticeWanted signal
	noticed      uint64 // the commit index of the last one; owned by that goroutine
}

// prepareProbes makes a request of the library the model of the probes to its receiver.
func (g *Guards) prepareProbes(id raft.ServerID, address raft.ServerAddress, req *raft.AppendEntriesRequest) {
	g.probers.mu.Lock()
	defer g.probers.mu.Unlock()
	select {
	case <-g.stopped:
		return
	default:
	}

	p := g.probers.of[id]
	if p == nil {
		p = &prober{id: id, wanted: newSignal(), missed: newSignal(), noticeWanted: newSignal()}
		g.probers.of[id] = p
		g.running.Go(func() { g.onSignal(p.wanted, func() { g.sendProbe(p) }) })
		g.running.Go(func() { g.onSignal(p.missed, func() { g.probeDuringBackoff(p) }) })
		g.running.Go(func() { g.onSignal(p.noticeWanted, func() { g.sendNotice(p) }) })
	}
	p.address = address
	p.heartbeat = raft.AppendEntriesRequest{RPCHeader: req.RPCHeader, Term: req.Term}
}

// modelOf returns the address of a prober's member, and a heartbeat for it.
func (g *Guards) modelOf(p *prober) (raft.ServerAddress, raft.AppendEntriesRequest) {
	g.probers.mu.Lock()
	defer g.probers.mu.Unlock()
	return p.address, p.heartbeat
}

// requestProbes starts probes to the voters among members, and does not wait for them.
func (g *Guards) requestProbes(members []raft.Server) {
	g.probers.mu.Lock()
	defer g.probers.mu.Unlock()
	for _, m := range members {
		if p := g.probers.of[m.ID]; p != nil && m.Suffrage == raft.Voter {
			p.wanted.raise()
		}
	}
}

// reportMissedHeartbeat starts probeDuringBackoff for a member, and does not wait for it.
func (g *Guards) reportMissedHeartbeat(id raft.ServerID) {
	g.probers.mu.Lock()
	defer g.probers.mu.Unlock()
	if p := g.probers.of[id]; p != nil {
		p.missed.raise()
	}
}

// probeDuringBackoff fills the library's pause after a failed heartbeat with probes. That pause lasts for up to seven
// tenths of the election timeout, and a member that has just started is not ready until it hears from the leader.
func (g *Guards) probeDuringBackoff(p *prober) {
	for end := time.Now().Add(g.election / 2); time.Now().Before(end) && g.sleep(g.timeout/2); {
		p.wanted.raise()
	}
}

// sendProbe sends a probe, and records an acceptance in g.acks. The library learns of a rejection from its own next
// request.
func (g *Guards) sendProbe(p *prober) {
	address, heartbeat := g.modelOf(p)
	if g.Raft.State() != raft.Leader { // a heartbeat would delay the election
		return
	}

	err := transport{g.network, g}.send(p.id, address, &heartbeat, new(raft.AppendEntriesResponse))
	if err != nil {
		g.sleep(g.timeout / 10) // or each read would dial a member that is down
	}
}
