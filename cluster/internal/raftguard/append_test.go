package raftguard

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// The new leader c has committed its own entry 3, but its request ends before that entry.
func TestReceivedCommitIndex(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		m.b.send(2, first, commands(1, 2, "kept lost"), 0)
		m.c.send(3, position{2, 2}, nil, 3)
		m.hasState("kept")
		m.c.send(3, position{2, 2}, commands(2, 3, "new"), 3)
		m.hasState("kept new")
	})
}

// A follower that catches up gets the entries in several requests.
func TestSentCommitIndex(t *testing.T) {
	withLeader(t, func(t *testing.T, m *member) {
		m.b.script(lag)
		m.apply("1", "2", "3", "4", "5")
		var committed atomic.Uint64
		m.b.script(func(p *peer, req raft.WithRPCHeader) raft.WithRPCHeader {
			entries := req.(*raft.AppendEntriesRequest)
			if entries.LeaderCommitIndex > end(entries).index {
				t.Errorf("a request that ends at entry %d commits entry %d", end(entries).index, entries.LeaderCommitIndex)
			}
			if !isHeartbeat(req) {
				committed.Store(entries.LeaderCommitIndex)
			}
			return follow(p, req)
		})
		polltest.Await(t, "b to learn the commit index", func() bool { return committed.Load() == m.Raft.LastIndex() })
	})
}

// The leader's replication to b sleeps after failures, and wakes when c has deposed the leader.
func TestDeposedLeaderSendsNothing(t *testing.T) {
	for name, snapshot := range map[string]bool{"entries": false, "snapshot": true} {
		t.Run(name, func(t *testing.T) {
			withLeader(t, func(t *testing.T, m *member) {
				failures := make(chan struct{}, 100)
				m.b.script(func(p *peer, req raft.WithRPCHeader) raft.WithRPCHeader {
					if !isHeartbeat(req) {
						failures <- struct{}{}
					}
					return lag(p, req)
				})
				m.apply("1", "2", "3")
				for range 10 {
					<-failures
				}
				time.Sleep(timeout) // the next sleep has begun, and takes 2.56 s
				m.c.script(nil)
				m.c.send(3, position{5, 2}, commands(5, 3, "4"), 6)
				synctest.Wait()
				if snapshot {
					must(t, m.Wait(m.Raft.Snapshot()))
				}
				m.b.script(func(_ *peer, req raft.WithRPCHeader) raft.WithRPCHeader {
					if _, campaign := req.(*raft.RequestPreVoteRequest); !campaign {
						t.Errorf("the deposed leader sends %+v", req)
					}
					return nil
				})
				time.Sleep(20 * timeout)
			})
		})
	}
}

// A deposed leader without the guards sends entries that it has received from its successor.
func TestEntriesOfLaterTerm(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		if m.b.offer(2, first, commands(1, 3, "mixed"), 0) || m.b.install(2, position{2, 3}, "mixed") {
			t.Error("the member accepts an entry of term 3 from the leader of term 2")
		}
		m.hasNoEntryOf(3)
	})
}

// compacted gives the member a snapshot of entry 5 in term 2, and a log that begins there.
func (m *member) compacted() {
	m.t.Helper()
	m.b.send(2, first, commands(1, 2, "2 3 4 5"), 5)
	synctest.Wait()
	m.Raft.Snapshot()
	synctest.Wait()
	must(m.t, m.disk.Err())
}

func TestEntriesBelowSnapshot(t *testing.T) {
	t.Run("compacted", func(t *testing.T) {
		withMember(t, func(t *testing.T, m *member) {
			m.compacted()
			m.c.send(3, first, commands(1, 2, "2 3"), 3)
			m.c.send(3, position{3, 2}, commands(3, 2, "4 5 6"), 6)
			m.hasState("2 3 4 5 6")
		})
	})
	t.Run("installed", func(t *testing.T) {
		withMember(t, func(t *testing.T, m *member) {
			m.b.install(2, position{3, 2}, "2 3")
			m.b.send(2, position{3, 2}, commands(3, 2, "lost"), 3)
			m.c.send(3, position{3, 2}, commands(3, 3, "4"), 4)
			m.hasState("2 3 4")
		})
	})
}

// The member stops if a leader lacks the entries of its snapshot. A deposed leader may lack them.
func TestLeaderLacksSnapshot(t *testing.T) {
	for name, test := range map[string]struct {
		term     uint64
		previous position
		entries  []*raft.Log
		stops    bool
	}{
		"a later term before its end": {4, first, commands(1, 4, "other"), true},
		"another term at its end":     {4, position{5, 1}, commands(5, 4, "other"), true},
		"a deposed leader":            {1, position{5, 1}, nil, false},
	} {
		t.Run(name, func(t *testing.T) {
			withMember(t, func(t *testing.T, m *member) {
				m.compacted()
				if m.c.offer(test.term, test.previous, test.entries, 0) {
					t.Error("the member accepts the request")
				}
				if stopped := errors.As(m.disk.Err(), new(Conflict)); stopped != test.stops {
					t.Errorf("the member has stopped with %v", m.disk.Err())
				}
			})
		})
	}
}
