package raftguard

import (
	"errors"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// The library changes a member's role, and records a new leader, only in its main loop. That loop waits for the disk, so
// a member whose disk hangs would report an outdated leader, which may be itself. The methods here never wait for it.

var errResigned = errors.New("the sender has resigned as the leader of this term")

// leadership is what a member knows about leaders without the library's main loop.
type leadership struct {
	mu        sync.Mutex
	resigned  uint64        // the latest term in which the member has resigned, or 0
	next      chan struct{} // closed, and replaced, at each resignation
	heartbeat heartbeat     // the last one of the latest term
	handOver  heartbeat     // the last request of a leader that the member succeed it
}

// A heartbeat is the record of one that the member has accepted.
type heartbeat struct {
	sender   raft.ServerID
	term     uint64
	received time.Time
}

func (l *leadership) recordHeartbeat(req *raft.AppendEntriesRequest) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if req.Term >= l.heartbeat.term {
		l.heartbeat = heartbeat{raft.ServerID(req.ID), req.Term, time.Now()}
	}
}

func (l *leadership) read() (resigned uint64, last heartbeat) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.resigned, l.heartbeat
}

// Resign ends the member's leadership of its current term, and does not wait for the disk as [Guards.Transfer] does.
//
// The member sends no further request of that term. To the others it has crashed, so they elect a successor. The
// library gets no more replies, and steps down as soon as its main loop runs. The member may lead a later term.
func (g *Guards) Resign() {
	l := &g.leadership
	l.mu.Lock()
	defer l.mu.Unlock()
	l.resigned = g.Raft.CurrentTerm()
	close(l.next)
	l.next = make(chan struct{})
}

// NextResignation returns a channel that the next call of Resign closes. The futures of a member that has
// resigned may not complete until its disk responds.
func (g *Guards) NextResignation() <-chan struct{} {
	g.leadership.mu.Lock()
	defer g.leadership.mu.Unlock()
	return g.leadership.next
}

// checkSender returns an error if the member must not send a leader's request of term.
func (g *Guards) checkSender(term uint64) error {
	if term != g.currentTerm() {
		return errDeposed
	}
	if resigned, _ := g.leadership.read(); term == resigned {
		return errResigned
	}
	return nil
}

// Leads reports whether the member is the leader, as far as it knows.
func (g *Guards) Leads() bool {
	if g.Raft.State() != raft.Leader || g.store.Err() != nil {
		return false
	}

	term := g.Raft.CurrentTerm()
	resigned, last := g.leadership.read()
	return term > resigned && term >= last.term
}

// Leader returns the ID of the leader, or "" if the member knows none.
func (g *Guards) Leader() raft.ServerID {
	if g.Leads() {
		return g.id
	}

	_, last := g.leadership.read()
	if last.term >= g.Raft.CurrentTerm() && time.Since(last.received) < g.election {
		return last.sender
	}

	if _, recorded := g.Raft.LeaderWithID(); recorded != g.id {
		return recorded
	}
	return ""
}

// LastHeartbeat returns the last leader that the member has heard from since it started, and when. The ID is empty if
// there was none.
func (g *Guards) LastHeartbeat() (raft.ServerID, time.Time) {
	_, last := g.leadership.read()
	return last.sender, last.received
}
