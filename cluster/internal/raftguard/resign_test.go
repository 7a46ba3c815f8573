package raftguard

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// A change of the membership is written in the main loop, so the library cannot step down.
func TestResign(t *testing.T) {
	withLeader(t, func(t *testing.T, m *member) {
		var requests atomic.Int32
		m.b.script(func(p *peer, req raft.WithRPCHeader) raft.WithRPCHeader {
			requests.Add(1)
			return follow(p, req)
		})
		finish := m.holdAppend()
		defer finish(nil)
		m.Raft.AddNonvoter("d", "d", 0, 0)
		synctest.Wait()

		resigned := m.NextResignation()
		m.Resign()
		<-resigned
		if m.Leads() || m.Leader() != "" {
			t.Errorf("the member has resigned, and names %q as the leader", m.Leader())
		}

		synctest.Wait()
		requests.Store(0)
		time.Sleep(5 * timeout)
		if m.confirms(2, voters("a", "b", "c")) || requests.Load() > 0 {
			t.Errorf("the member has resigned, and sent %d requests", requests.Load())
		}

		finish(nil)
		polltest.Await(t, "a later term", m.Leads)
		m.apply("served")
		if term := m.Raft.CurrentTerm(); term != 3 {
			t.Errorf("the member leads term %d, want 3", term)
		}
	})
}

// The leader's main loop waits for the disk while b and then c take over.
func TestLeaderDuringWrite(t *testing.T) {
	withLeader(t, func(t *testing.T, m *member) {
		finish := m.holdAppend()
		defer finish(nil)
		m.Raft.AddNonvoter("d", "d", 0, 0)
		synctest.Wait()
		names := func(want raft.ServerID) {
			t.Helper()
			if got := m.Leader(); got != want || m.Leads() != (want == "a") {
				t.Errorf("the member names %q as the leader, want %q", got, want)
			}
		}

		names("a")
		m.b.heartbeat(3)
		names("b")
		m.c.heartbeat(4)
		m.b.heartbeat(3) // delayed
		names("c")
		time.Sleep(timeout)
		names("")
	})
}
