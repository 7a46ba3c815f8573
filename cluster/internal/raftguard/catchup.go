package raftguard

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// After failed requests, the library's replication to a member sleeps for up to ten seconds. The heartbeats resume
// at once. So a member that has returned looks healthy, and may even have the whole log, but cannot help to commit.

// followers records which members have caught up with this leader. A member has caught up once it has accepted
// all entries that were committed when the request was built. It keeps that status until a request for it fails,
// so a busy follower, which always lacks the latest entries, does not lose it.
type followers struct {
	caughtUp sync.Map // raft.ServerID -> the term in which it has caught up
}

// record records the outcome of a request. committed is the leader's commit index when it built the request.
func (f *followers) record(id raft.ServerID, req *raft.AppendEntriesRequest, committed uint64, accepted bool) {
	switch stored := end(req).index; {
	case stored == 0: // a heartbeat, which shows nothing about the replication
	case !accepted:
		f.caughtUp.Delete(id)
	case stored >= committed:
		f.caughtUp.Store(id, req.Term)
	}
}

// CaughtUp reports whether a follower has caught up with this member, which must be the leader, and
// still receives its entries.
func (g *Guards) CaughtUp(id raft.ServerID) bool {
	term, ok := g.followers.caughtUp.Load(id)
	return ok && term == g.Raft.CurrentTerm()
}

// LargestLag returns the most entries that a member may lack, among those that have recently answered this leader.
// A member that is installing a snapshot still answers heartbeats. The result is 0 unless this member leads.
func (g *Guards) LargestLag(recently time.Duration) (entries uint64) {
	if !g.Leads() {
		return 0
	}

	term, lastIndex := g.Raft.CurrentTerm(), g.Raft.LastIndex()
	g.acks.mu.Lock()
	defer g.acks.mu.Unlock()
	for _, last := range g.acks.last {
		if last.term == term && time.Since(last.arrived) <= recently {
			entries = max(entries, lastIndex-min(lastIndex, last.stored))
		}
	}
	return entries
}
