package raftguard

import (
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// The member's votes for term 2 are late. Meanwhile c has won term 3, and only its heartbeat arrives.
func TestHeartbeatDuringElection(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		asked := make(chan struct{}, 1)
		m.b.script(func(p *peer, req raft.WithRPCHeader) raft.WithRPCHeader {
			if _, vote := req.(*raft.RequestVoteRequest); vote {
				asked <- struct{}{}
				p.wait(timeout / 4)
			}
			return follow(p, req)
		})
		<-asked
		time.Sleep(timeout / 10) // the request to c has failed
		m.c.heartbeat(3)
		time.Sleep(timeout / 2)
		if m.Raft.State() != raft.Follower || m.Raft.CurrentTerm() != 3 {
			t.Errorf("the member is %v in term %d, but c leads term 3", m.Raft.State(), m.Raft.CurrentTerm())
		}
	})
}

// A member whose main loop waits for the disk answers heartbeats at once, and rejects those of old terms.
func TestHeartbeatDuringWrite(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		m.b.send(2, first, nil, 0)
		time.AfterFunc(10*timeout, m.disk.before.block("append"))
		go m.b.offer(2, first, commands(1, 2, "slow"), 0)
		synctest.Wait()
		began := time.Now()
		for term, want := range map[uint64]bool{1: false, 2: true, 3: true} {
			if got := m.c.heartbeat(term); got != want {
				t.Errorf("a heartbeat of term %d succeeds: %v", term, got)
			}
		}
		if took := time.Since(began); took > 0 {
			t.Errorf("the heartbeats took %v", took)
		}
		time.Sleep(10 * timeout)
	})
}

func TestHeartbeatsPreventElections(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		m.c.script(follow)
		for range 50 {
			m.b.heartbeat(2)
			time.Sleep(timeout / 10)
			if _, leader := m.Raft.LeaderWithID(); leader != "b" {
				t.Fatalf("the member is %v, and its leader is %q", m.Raft.State(), leader)
			}
		}
	})
}

// The library alone takes more than two timeouts in a third of the rounds.
func TestSilentLeader(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		for range 50 {
			for range 30 {
				time.Sleep(timeout / 10)
				m.b.heartbeat(2)
			}

			time.Sleep(timeout - time.Millisecond)
			early := m.Raft.State()
			time.Sleep(timeout + 2*time.Millisecond)
			synctest.Wait()
			if late := m.Raft.State(); early != raft.Follower || late != raft.Candidate {
				t.Fatalf("the member is %v before one timeout, and %v after two", early, late)
			}
		}
	})
}

// The member's first campaign finds no other member. The library's next one begins a whole timeout later, or more.
func TestPreVoteIsRepeatedAtTheStart(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		polltest.Await(t, "a campaign", func() bool { return m.Raft.State() == raft.Candidate })
		synctest.Wait()
		m.b.script(follow)

		time.Sleep(timeout * 3 / 4)
		synctest.Wait()
		if state := m.Raft.State(); state != raft.Leader {
			t.Errorf("the member is %v", state)
		}
	})
}

// The member has voted for b before. It crashes while it votes for c, and b then campaigns in the same
// term, although it lacks an entry.
func TestCrashDuringVote(t *testing.T) {
	for write := 1; write <= 4; write++ {
		t.Run(fmt.Sprint("before write ", write), func(t *testing.T) {
			withMember(t, func(t *testing.T, m *member) {
				if !m.b.campaign(2, first) {
					t.Fatal("no vote for b")
				}
				m.c.send(3, first, commands(1, 3, "acknowledged"), 0)
				m.disk.crashAt(write)
				granted := m.c.campaign(4, position{2, 3})
				if crashed := m.disk.Err() != nil; granted == crashed {
					t.Errorf("granted: %v, crashed: %v", granted, crashed)
				}
				m.restart()
				if m.b.campaign(4, first) {
					t.Error("the member votes for a candidate that lacks an entry")
				}
				if granted && m.b.campaign(4, position{2, 3}) {
					t.Error("the member votes twice in one term")
				}
			})
		})
	}
}

func TestCrashDuringBootstrap(t *testing.T) {
	for write := 1; write <= 2; write++ {
		disk := &memoryDisk{InmemStore: raft.NewInmemStore()}
		disk.crashAt(write)
		if err := Bootstrap(disk, voters("a")); !errors.Is(err, errCrash) {
			t.Fatalf("write %d: %v", write, err)
		}
		disk.cause.Store(nil)
		must(t, Bootstrap(disk, voters("a")))
		var l raft.Log
		must(t, disk.GetLog(1, &l))
		term, err := disk.GetUint64([]byte(keyTerm))
		if len(raft.DecodeConfiguration(l.Data).Servers) != 1 || term != l.Term || err != nil {
			t.Errorf("write %d: the member has %+v in term %d, %v", write, l, term, err)
		}
	}
}

// A member that has run without a membership may have voted, so its term must not fall.
func TestBootstrapKeepsTerm(t *testing.T) {
	disk := &memoryDisk{InmemStore: raft.NewInmemStore()}
	must(t, disk.SetUint64([]byte(keyTerm), 7))
	must(t, Bootstrap(disk, voters("a")))
	if term, err := disk.GetUint64([]byte(keyTerm)); term != 7 || err != nil {
		t.Errorf("the term is %d, %v", term, err)
	}
}

// A leader whose write has failed neither tries again nor campaigns, for which the library would panic.
func TestFailedWrite(t *testing.T) {
	withLeader(t, func(t *testing.T, m *member) {
		var campaigns atomic.Int32
		m.b.script(func(p *peer, req raft.WithRPCHeader) raft.WithRPCHeader {
			if _, ok := req.(*raft.RequestPreVoteRequest); ok {
				campaigns.Add(1)
				return nil
			}
			return follow(p, req)
		})
		m.c.script(nil)
		m.disk.crashAt(1)
		if m.Wait(m.Raft.Apply([]byte("lost"), 0)) == nil {
			t.Error("a command without a write has succeeded")
		}
		time.Sleep(10 * timeout)
		if campaigns.Load() > 0 {
			t.Error("the member campaigns with a failed disk")
		}
	})
}

// The library would adopt a membership although it could not write it.
func TestFailedWriteOfMembership(t *testing.T) {
	withLeader(t, func(t *testing.T, m *member) {
		m.disk.crashAt(1)
		if m.Wait(m.Raft.RemoveServer("c", 0, 0)) == nil {
			t.Error("a removal without a write has succeeded")
		}

		synctest.Wait()
		if members := m.Raft.GetConfiguration().Configuration().Servers; len(members) != 3 {
			t.Errorf("the members are %v", members)
		}
	})
}
