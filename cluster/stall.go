package cluster

import (
	"context"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/internal/sleep"
	"github.com/localsnap/localsnap/internal/timebudget"
)

// A leader commits nothing that its own disk lacks, and its heartbeats need no disk. So a leader whose disk hangs
// would keep its role, and stop all changes, until DiskTimeout stops it. It resigns earlier if the others can do better.
//
// An election helps only if a quorum without the leader has working disks. The acknowledgments of entries cannot
// show that: the leader writes some entries before it sends them, and the others' disks may have hung since they
// acknowledged. So the leader asks the others to test their disks, for as long as its own write hangs.

// stallTimeouts times Config.Timeout is how long a quorum without the leader waits for the leader's disk.
const stallTimeouts = timebudget.StalledLeader / timebudget.MemberTimeout

// watchStalls resigns each term in which the disk stalls, until the member closes.
func (n *Node) watchStalls() {
	for {
		t := n.awaitTerm(context.Background())
		if t == nil {
			return
		}

		before := n.disk.progress()
		if sleep.For(t, n.config.Timeout/2) == nil && n.shouldResign(t, before) {
			n.guards.Resign()
			n.endTerm(errStalled)
			n.config.Log.Warn("cluster: giving up the leadership, because a write to this server's disk hangs", "file", n.disk.path)
		}
	}
}

// shouldResign waits while a write that was running at the given progress hangs. It returns true once a quorum
// without this member has waited for stallTimeouts, and false if the write or the term ends first.
func (n *Node) shouldResign(term context.Context, before writeProgress) bool {
	var waitingSince time.Time // zero unless the others have passed the latest test
	for term.Err() == nil && n.disk.stuckSince(before) {
		if !n.guards.Leads() { // Raft is stepping down, but ends the term only after a write of its own
			return true
		}
		if !waitingSince.IsZero() && time.Since(waitingSince) >= stallTimeouts*n.config.Timeout {
			return true
		}

		if !n.othersCanWrite(term) {
			waitingSince = time.Time{}
		} else if waitingSince.IsZero() {
			waitingSince = time.Now()
		}

		// If all disks have stalled, this one gets a timeout to recover after the others.
		_ = sleep.For(term, n.config.Timeout)
	}
	return false
}

// othersCanWrite reports whether a majority of the voters, not counting this member, passes a test of its disks.
func (n *Node) othersCanWrite(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, stallTimeouts*n.config.Timeout)
	defer cancel()

	others := n.successors("")
	results := make(chan bool, len(others))
	for _, s := range others {
		go func() { results <- n.requestDiskTest(ctx, s) }()
	}

	passed, needed := 0, majority(len(others)+1)
	for range others {
		if <-results {
			passed++
		}
		if passed == needed {
			cancel()
		}
	}
	return passed >= needed
}

// requestDiskTest reports whether another member has tested its disk successfully.
func (n *Node) requestDiskTest(ctx context.Context, s raft.Server) bool {
	g := n.hello(string(s.ID))
	g.TestDisk = true
	conn, r, err := n.call(ctx, g, n.candidates(raftMember(s))...)
	if err != nil {
		return false
	}
	conn.Close()
	return r.DiskWorks
}

// testDisk reports whether this member's disk completes a write. If one is running, testDisk waits for that
// one, so that the tests add no load to a busy disk, and do not pile up behind a write that hangs.
func (n *Node) testDisk(ctx context.Context) bool {
	before := n.disk.progress()
	if !before.writing {
		return n.disk.Set(keyTested, []byte{1}) == nil
	}

	completed := func() bool { return !n.disk.stuckSince(before) }
	n.await(ctx, stallTimeouts*n.config.Timeout, completed)
	return completed() && n.disk.err() == nil
}
