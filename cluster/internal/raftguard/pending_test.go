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

// holdAppend makes the member's next append wait until the test calls finish, and then return the given error.
// Later writes do not wait, so they overtake that append unless a guard stops them.
func (m *member) holdAppend() (finish func(error)) {
	var held atomic.Bool
	result := make(chan error, 1)
	m.disk.before.set(func(operation string) error {
		if operation == "append" && !held.Swap(true) {
			return <-result
		}
		return nil
	})

	var once sync.Once
	return func(err error) { once.Do(func() { result <- err }) }
}

// recordReceived makes a peer follow, and returns the index of the last entry that it has received.
func (p *peer) recordReceived() *atomic.Uint64 {
	last := new(atomic.Uint64)
	p.script(func(p *peer, req raft.WithRPCHeader) raft.WithRPCHeader {
		if entries, ok := req.(*raft.AppendEntriesRequest); ok && len(entries.Entries) > 0 {
			last.Store(end(entries).index)
		}
		return follow(p, req)
	})
	return last
}

// durableIndex returns the index of the last entry on the member's disk.
func (m *member) durableIndex() uint64 {
	last, _ := m.disk.InmemStore.LastIndex()
	return last
}

// Both followers have the entry, so they alone are a majority.
func TestCommitWaitsForLeader(t *testing.T) {
	withLeader(t, func(t *testing.T, m *member) {
		received := m.b.recordReceived()
		finish := m.holdAppend()
		defer finish(nil)

		future := m.Raft.Apply([]byte("pending"), 0)
		time.Sleep(timeout)
		if received.Load() != 3 {
			t.Error("the followers wait for the leader's disk")
		}
		if m.Raft.CommitIndex() != 2 {
			t.Error("the leader has committed an entry that its disk lacks")
		}

		finish(nil)
		must(t, m.Wait(future))
		m.hasState("pending")
	})
}

// An acknowledgment waits for its own entries, and the end of an earlier write does not release it.
func TestCommitFollowsEachWrite(t *testing.T) {
	withLeader(t, func(t *testing.T, m *member) {
		writes := make(chan struct{})
		defer close(writes)
		m.disk.before.set(func(operation string) error {
			if operation == "append" {
				<-writes
			}
			return nil
		})

		m.b.script(lag)
		m.c.script(lag)
		for _, word := range []string{"3", "4"} {
			m.Raft.Apply([]byte(word), 0)
			time.Sleep(timeout / 40)
		}
		m.b.script(follow) // it gets both entries in one request
		time.Sleep(timeout)

		writes <- struct{}{}
		time.Sleep(timeout)
		if commit := m.Raft.CommitIndex(); commit > 3 {
			t.Errorf("the leader has committed entry %d, and its disk ends at %d", commit, m.durableIndex())
		}
		writes <- struct{}{}
		time.Sleep(timeout)
		m.hasState("3 4")
	})
}

func TestFailedPendingWrite(t *testing.T) {
	withLeader(t, func(t *testing.T, m *member) {
		finish := m.holdAppend()
		future := m.Raft.Apply([]byte("lost"), 0)
		time.Sleep(timeout)

		finish(errCrash)
		if m.Wait(future) == nil || m.Raft.CommitIndex() != 2 {
			t.Error("the leader has committed an entry that it could not write")
		}
	})
}

// forgetfulDisk returns an error from each append, but does not fail because of it.
type forgetfulDisk struct{ *memoryDisk }

func (forgetfulDisk) StoreLogs([]*raft.Log) error { return errCrash }

func TestPendingWriteFailsDisk(t *testing.T) {
	p := newPendingEntries(forgetfulDisk{new(memoryDisk)})
	must(t, p.add(commands(1, 2, "lost")))
	if err := p.await(t.Context(), 2); !errors.Is(err, errCrash) {
		t.Errorf("the wait for a failed write returns %v", err)
	}
}

func TestSynchronousWrites(t *testing.T) {
	demote := func(m *member, id raft.ServerID) { must(m.t, m.Wait(m.Raft.DemoteVoter(id, 0, 0))) }
	for name, test := range map[string]struct {
		prepare func(*member)
		write   func(*member)
	}{
		"a sole voter": {
			prepare: func(m *member) { demote(m, "b"); demote(m, "c") },
			write:   func(m *member) { m.Raft.Apply([]byte("command"), 0) },
		},
		"a change to a sole voter": {
			prepare: func(m *member) { demote(m, "b") },
			write:   func(m *member) { m.Raft.DemoteVoter("c", 0, 0) },
		},
		"a follower": {
			prepare: func(m *member) { m.b.send(3, position{2, 2}, nil, 2) },
			write:   func(m *member) { go m.b.offer(3, position{2, 2}, commands(2, 3, "command"), 3) },
		},
	} {
		t.Run(name, func(t *testing.T) {
			withLeader(t, func(t *testing.T, m *member) {
				test.prepare(m)
				finish := m.holdAppend()
				defer finish(nil)
				before := m.durableIndex()

				test.write(m)
				time.Sleep(timeout / 2)
				if m.Raft.CommitIndex() > before {
					t.Error("the member has committed an entry that its disk lacks")
				}

				finish(nil)
				polltest.Await(t, "the commit", func() bool { return m.Raft.CommitIndex() > before })
			})
		})
	}
}

// Each write begins while entry 2 is pending, and must reach the disk after it.
func TestWritesWaitForPendingEntries(t *testing.T) {
	for name, write := range map[string]func(*store) error{
		"term":       func(s *store) error { return s.SetUint64([]byte(keyTerm), 3) },
		"vote":       func(s *store) error { return s.Set([]byte(keyCandidate), []byte("b")) },
		"entries":    func(s *store) error { return s.StoreLogs(commands(2, 3, "next")) },
		"truncation": func(s *store) error { return s.DeleteRange(2, 2) },
		"snapshot":   func(s *store) error { return s.replaceLog(position{5, 3}) },
	} {
		t.Run(name, func(t *testing.T) {
			withMember(t, func(t *testing.T, m *member) {
				finish := m.holdAppend()
				must(t, m.store.pending.add(commands(1, 2, "pending")))
				synctest.Wait()

				done := make(chan error, 1)
				go func() { done <- write(m.store) }()
				synctest.Wait()
				if len(done) > 0 {
					t.Error("the write has overtaken a pending entry")
				}

				finish(nil)
				must(t, <-done)
			})
		})
	}
}

// The member has stepped down while entry 3 of its term 2 is pending.
func TestDeposedLeaderWaits(t *testing.T) {
	pending := position{3, 2}
	for name, request := range map[string]func(*peer) bool{
		"its entry":          func(p *peer) bool { return p.offer(3, pending, nil, 3) },
		"a following entry":  func(p *peer) bool { return p.offer(3, pending, commands(3, 3, "next"), 4) },
		"a conflicting one":  func(p *peer) bool { return p.offer(3, position{2, 2}, commands(2, 3, "other"), 3) },
		"a snapshot":         func(p *peer) bool { return p.install(3, pending, "pending") },
		"a vote":             func(p *peer) bool { return p.campaign(3, pending) },
		"without a new term": func(p *peer) bool { return p.offer(2, pending, nil, 0) }, // so the term's own wait cannot help
	} {
		t.Run(name, func(t *testing.T) {
			withLeader(t, func(t *testing.T, m *member) {
				finish := m.holdAppend()
				defer finish(nil)
				m.Raft.Apply([]byte("pending"), 0)
				m.b.script(nil)
				m.c.script(nil)
				polltest.Await(t, "the end of the leadership", func() bool { return m.Raft.State() == raft.Follower })

				accepted := make(chan bool, 1)
				go func() { accepted <- request(m.b) }()
				synctest.Wait()
				if len(accepted) > 0 {
					t.Error("the member replies while an entry is pending")
				}
				m.hasState("")

				finish(nil)
				if !<-accepted {
					t.Error("the member rejects the request")
				}
			})
		})
	}
}

// The leader keeps its role and confirms reads at once, and it stops taking entries at the bound.
func TestSlowPendingWrite(t *testing.T) {
	withLeader(t, func(t *testing.T, m *member) {
		finish := m.holdAppend()
		defer finish(nil)
		m.Raft.Apply([]byte("slow"), 0)
		time.Sleep(10 * timeout)

		began := time.Now()
		if !m.confirms(2, voters("a", "b", "c")) || time.Since(began) > time.Millisecond { // one round trip
			t.Errorf("a read has waited for %v", time.Since(began))
		}
		if m.Raft.State() != raft.Leader || m.Raft.CurrentTerm() != 2 {
			t.Fatalf("the member is %v in term %d", m.Raft.State(), m.Raft.CurrentTerm())
		}

		var clients sync.WaitGroup
		for range 2 * maxPending {
			clients.Go(func() {
				if err := m.Wait(m.Raft.Apply([]byte("waiting"), 0)); err != nil {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		if pending := m.Raft.LastIndex() - m.durableIndex(); pending > maxPending {
			t.Errorf("%d entries are pending", pending)
		}
		finish(nil)
		clients.Wait()
	})
}

// The owner of the disk fails it while a write hangs. The write succeeds much later.
func TestHungPendingWrite(t *testing.T) {
	withLeader(t, func(t *testing.T, m *member) {
		finish := m.holdAppend()
		defer finish(nil)
		future := m.Raft.Apply([]byte("hung"), 0)
		time.Sleep(timeout)

		m.disk.Fail(errCrash)
		time.Sleep(3 * timeout)
		if m.Raft.State() == raft.Leader {
			t.Fatal("the member still leads")
		}
		if m.Wait(future) == nil {
			t.Error("the command has succeeded")
		}
	})
}

// The caller closes the disk after the shutdown.
func TestShutdownWaitsForPendingEntries(t *testing.T) {
	withLeader(t, func(t *testing.T, m *member) {
		m.b.script(lag) // so that no acknowledgment waits for the write
		m.c.script(lag)
		time.AfterFunc(10*timeout, m.disk.before.block("append"))
		m.Raft.Apply([]byte("pending"), 0)
		synctest.Wait()

		m.stop()
		if m.durableIndex() != 3 {
			t.Error("the member still writes after its shutdown")
		}
		time.Sleep(10 * timeout)
	})
}

// Each write of the leader takes five timeouts, and its clients never pause.
func TestTransferFromSlowDisk(t *testing.T) {
	withLeader(t, func(t *testing.T, m *member) {
		var asked atomic.Bool
		m.b.script(onTimeoutNow(func(*peer) { asked.Store(true) }))
		m.disk.before.set(func(operation string) error {
			if operation == "append" {
				time.Sleep(5 * timeout)
			}
			return nil
		})

		load, stopLoad := context.WithCancel(t.Context())
		var client sync.WaitGroup
		client.Go(func() {
			for load.Err() == nil {
				m.Raft.Apply([]byte("command"), 0)
				time.Sleep(timeout)
			}
		})
		time.Sleep(timeout / 2)

		err := m.transfer("b")
		stopLoad()
		client.Wait()
		if !asked.Load() {
			t.Errorf("the transfer has not reached its target: %v", err)
		}
	})
}
