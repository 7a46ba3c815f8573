package raftguard

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// confirms reports whether Confirm succeeds within half a timeout.
func (m *member) confirms(term uint64, members raft.Configuration) bool {
	ctx, cancel := context.WithTimeout(m.t.Context(), timeout/2)
	defer cancel()
	return m.Confirm(ctx, term, members.Servers)
}

func TestConfirm(t *testing.T) {
	all := voters("a", "b", "c")
	t.Run("one of two others replies", func(t *testing.T) {
		withLeader(t, func(t *testing.T, m *member) {
			m.c.script(nil)
			began := time.Now()
			if !m.confirms(2, all) || time.Since(began) > timeout/40 {
				t.Errorf("no confirmation after %v", time.Since(began))
			}
			if m.confirms(1, all) {
				t.Error("the replies confirm another term")
			}
			if m.confirms(2, voters("a", "b", "c", "d")) {
				t.Error("two of four voters confirm")
			}
			joining := voters("a", "b", "c")
			joining.Servers[1].Suffrage = raft.Nonvoter
			if m.confirms(2, joining) {
				t.Error("a nonvoter confirms")
			}
		})
	})
	t.Run("the reply is to an earlier heartbeat", func(t *testing.T) {
		withLeader(t, func(t *testing.T, m *member) {
			m.c.script(nil)
			received := make(chan struct{})
			m.b.script(func(p *peer, req raft.WithRPCHeader) raft.WithRPCHeader {
				if !isHeartbeat(req) {
					return nil
				}
				p.script(nil)
				close(received)
				p.wait(timeout / 4)
				return follow(p, req)
			})
			<-received
			if m.confirms(2, all) {
				t.Error("the reply confirms")
			}
		})
	})
	t.Run("the reply is a rejection", func(t *testing.T) {
		withLeader(t, func(t *testing.T, m *member) {
			m.c.script(nil)
			m.b.script(func(*peer, raft.WithRPCHeader) raft.WithRPCHeader { return &raft.AppendEntriesResponse{Term: 3} })
			if m.confirms(2, all) {
				t.Error("the reply confirms")
			}
		})
	})
}

// The leader keeps sending heartbeats while its main loop waits for a slow disk and many reads arrive.
func TestReadsDuringWrite(t *testing.T) {
	withLeader(t, func(t *testing.T, m *member) {
		m.c.script(nil)
		var heartbeats atomic.Int32
		m.b.script(func(p *peer, req raft.WithRPCHeader) raft.WithRPCHeader {
			if isHeartbeat(req) {
				heartbeats.Add(1)
			}
			return follow(p, req)
		})
		release := m.disk.before.block("append")
		var clients sync.WaitGroup
		read := func() { m.confirms(2, voters("a", "b", "c")) }
		clients.Go(read)
		synctest.Wait()
		clients.Go(func() { m.Raft.AddNonvoter("d", "d", 0, 0) }) // a command would be written in the background
		synctest.Wait()
		for range 100 {
			clients.Go(read)
		}
		time.Sleep(timeout)
		heartbeats.Store(0)
		time.Sleep(timeout)
		if heartbeats.Load() == 0 {
			t.Error("the leader sends no heartbeats")
		}
		clients.Go(func() {
			began := time.Now()
			if !m.confirms(2, voters("a", "b", "c")) || time.Since(began) > time.Millisecond { // one round trip
				t.Errorf("a read has waited for %v", time.Since(began))
			}
		})
		time.Sleep(timeout)
		release()
		clients.Wait()
	})
}

// The commands are committed, and wait for the state machine.
func TestShutdownCompletesFutures(t *testing.T) {
	withLeader(t, func(t *testing.T, m *member) {
		release := m.machine.before.block("apply")
		var pending atomic.Int32
		for range 50 {
			pending.Add(1)
			go func() {
				defer pending.Add(-1)
				_ = m.Wait(m.Raft.Apply([]byte("waiting"), 0))
			}()
			time.Sleep(timeout / 10)
		}
		m.Shutdown()
		release()
		polltest.Await(t, "the futures to complete", func() bool { return pending.Load() == 0 })
	})
}

func (m *member) transfer(ids ...string) error {
	return m.Transfer(m.t.Context(), voters(ids...).Servers)
}

// onTimeoutNow returns the script of a follower that calls fn for a TimeoutNow request.
func onTimeoutNow(fn func(*peer)) script {
	return func(p *peer, req raft.WithRPCHeader) raft.WithRPCHeader {
		if _, ok := req.(*raft.TimeoutNowRequest); ok {
			fn(p)
		}
		return follow(p, req)
	}
}

// b has just returned, and the leader's replication to it sleeps.
func TestTransferToLaggingMember(t *testing.T) {
	withLeader(t, func(t *testing.T, m *member) {
		m.b.script(nil)
		m.apply("missed")
		if err := m.transfer("b"); !errors.Is(err, ErrSilent) {
			t.Errorf("a transfer to a member that is down: %v", err)
		}
		time.Sleep(12 * time.Second)
		m.b.script(follow)
		for range 2 {
			if err := m.transfer("b"); !errors.Is(err, ErrBehind) {
				t.Errorf("a transfer to a member that lags: %v", err)
			}
			m.apply("served")
		}
		m.c.script(onTimeoutNow(func(p *peer) { p.campaign(3, position{100, 2}) }))
		must(t, m.transfer("b", "c"))
		if err := m.transfer("c"); !errors.Is(err, raft.ErrNotLeader) {
			t.Errorf("a transfer by a follower: %v", err)
		}
	})
}

// b has the whole log and answers heartbeats, but the leader's replication to it has failed since, and sleeps.
func TestTransferWhileReplicationSleeps(t *testing.T) {
	withLeader(t, func(t *testing.T, m *member) {
		m.apply("stored")
		time.Sleep(timeout)
		m.b.script(nil)
		time.Sleep(12 * time.Second)
		m.b.script(follow)
		if err := m.transfer("b"); !errors.Is(err, ErrBehind) {
			t.Errorf("the transfer returned %v", err)
		}
	})
}

// The target never campaigns, so each transfer takes a timeout.
func TestOneTransferAtATime(t *testing.T) {
	withLeader(t, func(t *testing.T, m *member) {
		var asked atomic.Int32
		m.b.script(onTimeoutNow(func(*peer) { asked.Add(1) }))
		var callers sync.WaitGroup
		for range 2 {
			callers.Go(func() { _ = m.transfer("b") })
		}
		callers.Wait()
		if asked.Load() != 2 {
			t.Errorf("%d of 2 transfers have reached the target", asked.Load())
		}
	})
}

// The library reports a transfer until the target replies to TimeoutNow. That stands in for the blocked
// goroutines of issue 696, which no test could end.
func TestStuckTransfer(t *testing.T) {
	for delay, want := range map[time.Duration]error{11 * timeout: nil, time.Hour: ErrStuck} {
		t.Run(delay.String(), func(t *testing.T) {
			withLeader(t, func(t *testing.T, m *member) {
				m.b.script(onTimeoutNow(func(p *peer) { p.wait(delay) }))
				_ = m.transfer("b")
				if err := m.Wait(m.Raft.Barrier(0)); err != raft.ErrLeadershipTransferInProgress {
					t.Fatalf("a request during the transfer: %v", err)
				}
				time.Sleep(20 * timeout)
				if err := m.disk.Err(); err != want {
					t.Errorf("the member has stopped with %v", err)
				}
			})
		})
	}
}

// b has sent TimeoutNow as the leader of term 2, and it arrives when c leads term 3.
func TestLateTimeoutNow(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		m.c.send(3, first, nil, 0)
		termAfter := func(p *peer) uint64 {
			_ = p.TimeoutNow("a", "a", &raft.TimeoutNowRequest{RPCHeader: p.header()}, new(raft.TimeoutNowResponse))
			synctest.Wait()
			return m.Raft.CurrentTerm()
		}
		if termAfter(m.b) != 3 {
			t.Error("the member campaigns at the request of a former leader")
		}
		if termAfter(m.c) != 4 {
			t.Error("the member does not campaign at the request of its leader")
		}
	})
}
