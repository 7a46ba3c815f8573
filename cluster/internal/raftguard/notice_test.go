package raftguard

import (
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// A commitLog records the requests without entries that report a commit to a peer.
type commitLog struct {
	mu      sync.Mutex
	commits []position
}

// script takes the given time to store entries.
func (l *commitLog) script(writing time.Duration) script {
	return func(p *peer, req raft.WithRPCHeader) raft.WithRPCHeader {
		r := req.(*raft.AppendEntriesRequest)
		switch {
		case len(r.Entries) > 0:
			p.wait(writing)
		case r.LeaderCommitIndex > 0:
			l.mu.Lock()
			defer l.mu.Unlock()
			l.commits = append(l.commits, position{r.LeaderCommitIndex, r.PrevLogTerm})
		}
		return follow(p, req)
	}
}

func (l *commitLog) count(commit position) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(slices.DeleteFunc(slices.Clone(l.commits), func(p position) bool { return p != commit }))
}

func TestShareCommit(t *testing.T) {
	const step = 5 * time.Millisecond // all steps of a test end before the library repeats its commit index

	for name, writing := range map[string]time.Duration{"a follower of the quorum": 0, "a slower follower": 2 * step} {
		t.Run(name+" gets one notice, once it has the entry", func(t *testing.T) {
			withLeader(t, func(t *testing.T, m *member) {
				var b commitLog
				m.b.script(b.script(writing))
				m.apply("command")
				commit := position{m.Raft.CommitIndex(), 2}

				m.ShareCommit("b")
				time.Sleep(step)
				if stored := writing < step; (b.count(commit) == 1) != stored {
					t.Errorf("b has stored the entry: %v; its notices: %d", stored, b.count(commit))
				}

				for range 3 {
					m.ShareCommit("b")
					time.Sleep(step)
				}
				if n := b.count(commit); n != 1 {
					t.Errorf("b has got %d notices", n)
				}
			})
		})
	}

	t.Run("a leader that has been deposed meanwhile sends none", func(t *testing.T) {
		withLeader(t, func(t *testing.T, m *member) {
			var b commitLog
			m.b.script(b.script(2 * step))
			m.apply("command")
			commit := position{m.Raft.CommitIndex(), 2}

			m.ShareCommit("b")
			time.Sleep(step)
			m.c.heartbeat(3)
			time.Sleep(3 * step)
			if n := b.count(commit); n != 0 {
				t.Errorf("b has got %d notices", n)
			}
		})
	})

	t.Run("a notice does not hide that the replication sleeps", func(t *testing.T) {
		withLeader(t, func(t *testing.T, m *member) {
			m.apply("stored")
			time.Sleep(timeout)
			m.b.script(nil)
			time.Sleep(12 * time.Second)
			m.b.script(follow)

			m.ShareCommit("b")
			time.Sleep(step)
			if m.CaughtUp("b") {
				t.Error("b has caught up")
			}
		})
	})
}
