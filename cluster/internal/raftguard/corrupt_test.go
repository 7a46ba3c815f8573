package raftguard

import (
	"errors"
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/cluster/internal/snapstore"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

func (m *member) hasNoSnapshot() {
	m.t.Helper()
	if files, err := os.ReadDir(m.snapshotDir()); len(files) > 0 || err != nil {
		m.t.Errorf("the snapshots are %v, %v", files, err)
	}
	if first, _ := m.disk.InmemStore.FirstIndex(); first != 1 {
		m.t.Errorf("the log begins at entry %d", first)
	}
}

func TestCorruptOwnSnapshot(t *testing.T) {
	withLeader(t, func(t *testing.T, m *member) {
		m.apply("1", "corrupt", "3")
		if err := m.Wait(m.Raft.Snapshot()); err == nil || !errors.Is(m.disk.Err(), snapstore.ErrInvalid) {
			t.Errorf("the snapshot returns %v, and the member fails with %v", err, m.disk.Err())
		}
		m.hasNoSnapshot()
	})
}

func TestCorruptReceivedSnapshot(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		const state = "2 corrupt 4"
		_, err := m.b.request(2, position{4, 2}, len(state), strings.NewReader(state))
		if err == nil || err.Error() != errRejected.Error() {
			t.Errorf("the sender gets %v", err)
		}
		m.hasNoSnapshot()
		m.hasState("")
		if !strings.Contains(m.logged.String(), "sender=b") {
			t.Errorf("the log does not name the sender: %s", &m.logged)
		}

		if !m.b.install(2, position{4, 2}, "2 3 4") {
			t.Fatalf("the member rejects an intact snapshot: %v", m.disk.Err())
		}
		m.hasState("2 3 4")
	})
}

// A failure is the response of a script that returns an error.
type failure struct {
	raft.WithRPCHeader
	err error
}

func TestRejectedSnapshot(t *testing.T) {
	withLeader(t, func(t *testing.T, m *member) {
		m.b.script(lag)
		m.apply("1", "2", "3")
		must(t, m.Wait(m.Raft.Snapshot()))
		rejected := m.snapshots.newest().index
		m.apply("4")

		var received atomic.Bool
		m.b.script(func(p *peer, req raft.WithRPCHeader) raft.WithRPCHeader {
			snapshot, ok := req.(*raft.InstallSnapshotRequest)
			if ok && snapshot.LastLogIndex == rejected {
				return failure{err: errRejected}
			}
			if ok {
				received.Store(true)
			}
			return follow(p, req)
		})
		polltest.AwaitWithin(t, 5*timeout, "b to get a new snapshot", received.Load)
	})
}

func TestLeaderWithoutSnapshotStepsDown(t *testing.T) {
	withLeader(t, func(t *testing.T, m *member) {
		m.b.script(lag)
		m.apply("1", "2", "3")
		must(t, m.Wait(m.Raft.Snapshot()))

		var chosen atomic.Bool
		m.c.script(func(p *peer, req raft.WithRPCHeader) raft.WithRPCHeader {
			if _, ok := req.(*raft.TimeoutNowRequest); ok {
				chosen.Store(true)
			}
			return follow(p, req)
		})
		must(t, os.RemoveAll(m.snapshotDir()))
		polltest.AwaitWithin(t, 10*timeout, "c to get the leadership", chosen.Load)
	})
}
