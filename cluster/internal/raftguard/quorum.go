package raftguard

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// An ack is a member's acceptance of an AppendEntries request.
type ack struct {
	term    uint64    // of the request; the member had not entered a later one when it replied
	request uint64    // number of the request
	arrived time.Time // of the member's latest reply; record sets it

	// These are 0 for a heartbeat.
	replication uint64 // number of the request
	stored      uint64 // the member has the sender's log up to this index
}

// acks numbers the AppendEntries requests, and records what each member has accepted.
type acks struct {
	sent atomic.Uint64 // number of the last request

	mu      sync.Mutex
	last    map[raft.ServerID]ack // the highest values in the latest term
	waiters map[*waiter]bool
}

// A waiter waits until enough returns true for the result of since.
type waiter struct {
	term, after uint64
	enough      func(stored map[raft.ServerID]uint64) bool // called with acks.mu held
	satisfied   chan struct{}
}

func (a *acks) record(id raft.ServerID, next ack) {
	a.mu.Lock()
	defer a.mu.Unlock()
	last := a.last[id]
	if next.term < last.term {
		return
	}
	if next.term == last.term { // heartbeats and entries overtake each other
		next.request = max(next.request, last.request)
		next.replication, next.stored = max(next.replication, last.replication), max(next.stored, last.stored)
	}
	next.arrived = time.Now()
	a.last[id] = next

	for w := range a.waiters {
		if w.enough(a.since(w.term, w.after)) {
			delete(a.waiters, w)
			close(w.satisfied)
		}
	}
}

// watch registers a waiter for the requests that are sent from now on, unless it needs none. The caller must call forget.
func (a *acks) watch(w *waiter) {
	a.mu.Lock()
	defer a.mu.Unlock()
	w.after = a.sent.Load()
	if w.enough(nil) {
		close(w.satisfied)
		return
	}
	a.waiters[w] = true
}

func (a *acks) forget(w *waiter) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.waiters, w)
}

// since returns, for each member that has accepted a later request than after in term, the index up to
// which it has the log, or 0 if those requests were only heartbeats. a.mu must be held.
func (a *acks) since(term, after uint64) (stored map[raft.ServerID]uint64) {
	stored = make(map[raft.ServerID]uint64)
	for id, last := range a.last {
		switch {
		case last.term != term, last.request <= after:
		case last.replication > after:
			stored[id] = last.stored
		default:
			stored[id] = 0
		}
	}
	return stored
}

// awaitReplies probes some members, and waits until enough returns true for those that have accepted a
// request of term that was sent after the call. It reports whether that happened before ctx ended.
func (g *Guards) awaitReplies(ctx context.Context, term uint64, members []raft.Server, enough func(stored map[raft.ServerID]uint64) bool) bool {
	if enough(nil) {
		return true
	}

	w := &waiter{term: term, enough: enough, satisfied: make(chan struct{})}
	g.acks.watch(w)
	defer g.acks.forget(w)
	g.requestProbes(members)
	select {
	case <-w.satisfied:
		return true
	case <-ctx.Done():
		return false
	}
}

// Confirm reports whether this member and the voters that have accepted a request of term, sent after the
// call, are a majority of the voters among members. It waits for their replies until ctx ends.
//
// The library's VerifyLeader does not prove that. It also counts nonvoters, and replies to heartbeats that
// were sent before the call.
func (g *Guards) Confirm(ctx context.Context, term uint64, members []raft.Server) bool {
	return g.awaitReplies(ctx, term, members, func(replied map[raft.ServerID]uint64) bool {
		voters, agreed := 0, 0
		for _, m := range members {
			if m.Suffrage != raft.Voter {
				continue
			}
			voters++
			if _, ok := replied[m.ID]; ok || m.ID == g.id {
				agreed++
			}
		}
		return agreed > voters/2
	})
}
