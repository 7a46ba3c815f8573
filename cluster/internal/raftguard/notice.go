package raftguard

import (
	"time"

	"github.com/hashicorp/raft"
)

// A follower learns of a commit from the leader's next request, which an idle leader sends only after 50 to 100 ms.
// A commit notice is that request, sent early for a caller that waits for the follower. It has no entries, and names
// a committed entry both as the previous one and as the commit index. So a follower commits only if its log has
// that entry, whenever the notice arrives. Followers of any version accept it.

// ShareCommit starts to tell a follower which entries are committed, and does not wait. It does nothing unless this
// member leads. Calls share a notice, and a commit index is sent only once.
func (g *Guards) ShareCommit(id raft.ServerID) {
	g.probers.mu.Lock()
	defer g.probers.mu.Unlock()
	if p := g.probers.of[id]; p != nil {
		p.noticeWanted.raise()
	}
}

// sendNotice sends a commit notice. If it cannot, the library's next request has the same effect.
//
// The reply is not recorded. It would count as a sign that the library's replication works, which may be sleeping.
func (g *Guards) sendNotice(p *prober) {
	address, notice := g.modelOf(p)
	commit := g.Raft.CommitIndex()
	if commit <= p.noticed || !g.Leads() || !g.awaitStored(p.id, notice.Term, commit) {
		return
	}

	var entry raft.Log
	if err := g.store.GetLog(commit, &entry); err != nil { // a snapshot has replaced it
		return
	}
	notice.PrevLogEntry, notice.PrevLogTerm, notice.LeaderCommitIndex = entry.Index, entry.Term, commit
	if g.checkSender(notice.Term) != nil { // after the notice is built; see send
		return
	}

	p.noticed = commit
	_ = g.network.AppendEntries(p.id, address, &notice, new(raft.AppendEntriesResponse)) // see above
}

// awaitStored reports whether a follower has the log of term up to index. The other followers may have
// committed that entry, so it waits for as long as the library takes to send the commit index itself.
func (g *Guards) awaitStored(id raft.ServerID, term, index uint64) bool {
	storedLocked := func(map[raft.ServerID]uint64) bool {
		last := g.acks.last[id]
		return last.term == term && last.stored >= index
	}
	w := &waiter{enough: storedLocked, satisfied: make(chan struct{})}
	g.acks.watch(w)
	defer g.acks.forget(w)

	select {
	case <-w.satisfied:
		return true
	case <-time.After(g.idlePause):
	case <-g.stopped:
	}
	return false
}
