package raftguard

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

func TestCaughtUp(t *testing.T) {
	// followSlowly takes half a timeout for each request with entries, of which a request has at most two.
	followSlowly := func(p *peer, req raft.WithRPCHeader) raft.WithRPCHeader {
		if !isHeartbeat(req) {
			p.wait(timeout / 2)
		}
		return follow(p, req)
	}

	for name, missed := range map[string][]string{"no entry": nil, "five entries": {"1", "2", "3", "4", "5"}} {
		t.Run("a member that has missed "+name, func(t *testing.T) {
			withLeader(t, func(t *testing.T, m *member) {
				polltest.Await(t, "b to catch up", func() bool { return m.CaughtUp("b") })
				m.b.script(nil)
				m.apply(missed...)
				time.Sleep(12 * time.Second)

				m.b.script(followSlowly)
				time.Sleep(timeout)
				if m.CaughtUp("b") {
					t.Error("b has caught up while its replication sleeps")
				}

				polltest.Await(t, "b to catch up again", func() bool { return m.CaughtUp("b") })
				time.Sleep(timeout / 10)
				m.acks.mu.Lock()
				defer m.acks.mu.Unlock()
				if stored := m.acks.last["b"].stored; stored != m.Raft.LastIndex() {
					t.Errorf("b has caught up with %d of %d entries", stored, m.Raft.LastIndex())
				}
			})
		})
	}

	t.Run("a busy member", func(t *testing.T) {
		withLeader(t, func(t *testing.T, m *member) {
			polltest.Await(t, "b to catch up", func() bool { return m.CaughtUp("b") })
			m.b.script(followSlowly)
			for i := range 20 {
				m.apply("command")
				time.Sleep(timeout / 8)
				if !m.CaughtUp("b") {
					t.Fatalf("b no longer counts after %d commands", i+1)
				}
			}
		})
	})
}
