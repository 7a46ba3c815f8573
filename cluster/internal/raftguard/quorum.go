package raftguard

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// An ack is a member's acceptance of an AppendEntries request.
type ack struct {
	term    uint64 // of the request; the member had not entered a later one when it replied
	request uint64 // number of the request

	// These are 0 for a heartbeat.
	replication uint64 // number of the request
	stored      uint64 // the member has the sender's log up to this index
}

// acks numbers the AppendEntries requests, and records what each member has accepted.
type acks struct {
	sent atomic.Uint64 // number of the last request

	mu      sync.Mutex
	last    map[raft.ServerID]ack // the highest values in the latest term
	changed chan struct{}         // closed, and replaced, when last changes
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
	a.last[id] = next
	close(a.changed)
	a.changed = make(chan struct{})
}

// since returns, for each member that has accepted a later request than after in term, the index up to
// which it has the log, or 0 if those requests were only heartbeats. The channel is closed when the result may
// have changed.
func (a *acks) since(term, after uint64) (stored map[raft.ServerID]uint64, changed <-chan struct{}) {
	a.mu.Lock()
	defer a.mu.Unlock()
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
	return stored, a.changed
}

// awaitReplies sends heartbeats, and waits until enough returns true for the members that have accepted a
// request of term that was sent after the call. It reports whether that happened before ctx ended.
func (g *Guards) awaitReplies(ctx context.Context, term uint64, enough func(stored map[raft.ServerID]uint64) bool) bool {
	after := g.acks.sent.Load()
	g.confirming.raise()
	for {
		stored, changed := g.acks.since(term, after)
		if enough(stored) {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

// triggerHeartbeats makes a leader send heartbeats at once. Only one call runs at a time, because the
// library queues each call and its result in a channel of 64. While the main loop waits for the disk, a
// full channel would block the goroutines that send the heartbeats.
func (g *Guards) triggerHeartbeats() {
	_ = g.Wait(g.Raft.VerifyLeader()) // its verdict proves nothing; see Confirm
}

// Confirm reports whether this member and the voters that have accepted a request of term, sent after the
// call, are a majority of the voters among members. It waits for their replies until ctx ends.
//
// The library's VerifyLeader does not prove that. It also counts nonvoters, and replies to heartbeats that
// were sent before the call.
func (g *Guards) Confirm(ctx context.Context, term uint64, members []raft.Server) bool {
	return g.awaitReplies(ctx, term, func(replied map[raft.ServerID]uint64) bool {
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
