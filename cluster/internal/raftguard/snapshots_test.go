package raftguard

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// The member has acknowledged a change of the membership that follows the snapshot.
func TestSnapshotWithinLog(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		change := &raft.Log{Index: 4, Term: 2, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(voters("a", "b", "c", "d"))}
		m.b.send(2, first, append(commands(1, 2, "2 3"), change), 0)
		if !m.c.install(3, position{3, 2}, "2 3") {
			t.Fatal("the member rejects the snapshot")
		}
		m.c.send(3, position{3, 2}, []*raft.Log{change}, 4)
		m.hasState("2 3")
		if members := m.Raft.GetConfiguration().Configuration().Servers; len(members) != 4 {
			t.Errorf("the members are %v", members)
		}
	})
}

// staleLogs are uncommitted entries of term 2 that end before, at and after entry 4.
var staleLogs = map[string]string{"shorter": "x x", "equal": "x x x", "longer": "x x x x x x x"}

func TestSnapshotOverConflict(t *testing.T) {
	for name, stale := range staleLogs {
		t.Run(name, func(t *testing.T) {
			withMember(t, func(t *testing.T, m *member) {
				m.b.send(2, first, commands(1, 2, stale), 0)
				if !m.c.install(3, position{4, 3}, "2 3 4") {
					t.Fatal("the member rejects the snapshot")
				}
				m.hasNoEntryOf(2)
				if !m.c.install(3, position{5, 3}, "2 3 4 5") {
					t.Fatal("the member rejects a second snapshot")
				}
				m.c.send(3, position{5, 3}, commands(5, 3, "6"), 5)
				m.c.send(3, position{6, 3}, commands(6, 3, "7"), 7)
				m.hasState("2 3 4 5 6 7")
				if last := m.Raft.LastIndex(); last != 7 || m.disk.Err() != nil {
					t.Errorf("the log ends at entry %d, and the disk has the error %v", last, m.disk.Err())
				}
			})
		})
	}
}

// The member crashes when the snapshot is durable, before it has dropped its log.
func TestConflictAtStart(t *testing.T) {
	for name, stale := range staleLogs {
		t.Run(name, func(t *testing.T) {
			withMember(t, func(t *testing.T, m *member) {
				m.b.send(2, first, commands(1, 2, stale), 0)
				m.c.send(3, first, nil, 0)
				m.disk.crashAt(1)
				if m.c.install(3, position{4, 3}, "2 3 4") {
					t.Fatal("the member has not crashed")
				}
				m.restart()
				m.hasNoEntryOf(2)
				m.c.send(3, position{4, 3}, commands(4, 3, "5"), 5)
				m.hasState("5")
			})
		})
	}
}

func TestDropStaleLog(t *testing.T) {
	for name, test := range map[string]struct {
		log       []*raft.Log
		committed uint64
		kept      bool
	}{
		"has the snapshot's entry":      {commands(2, 3, "3 4 5"), 0, true},
		"ends with that entry":          {commands(2, 3, "3 4"), 0, true},
		"begins after it":               {commands(4, 3, "5"), 0, true},
		"begins after it, in old terms": {commands(4, 2, "5"), 0, false},
		"has another entry":             {commands(2, 2, "3 4 5"), 4, false},
		"has later, committed entries":  {commands(2, 2, "3 4 5"), 5, true},
	} {
		disk := &memoryDisk{InmemStore: raft.NewInmemStore()}
		disk.committed.Store(test.committed)
		must(t, disk.StoreLogs(test.log))
		must(t, DropStaleLog(disk, raft.SnapshotMeta{Index: 4, Term: 3}))
		if last, _ := disk.LastIndex(); (last > 0) != test.kept {
			t.Errorf("a log that %s now ends at entry %d", name, last)
		}
	}
}

func TestOlderSnapshot(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		m.compacted()
		if !m.c.install(3, position{3, 2}, "2 3") {
			t.Fatal("the member rejects the snapshot")
		}
		m.c.send(3, position{3, 2}, commands(3, 2, "4 5 6"), 6)
		m.hasState("2 3 4 5 6")
	})
}

// A snapshot that the state machine rejects stops the member, and is not used at the next start.
func TestSnapshotOfAnotherHistory(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		m.machine.before.set(func(string) error { return Conflict{2} })
		if m.c.install(3, position{4, 3}, "other") || !errors.Is(m.disk.Err(), Conflict{2}) {
			t.Errorf("the member has stopped with %v", m.disk.Err())
		}
		if left, err := os.ReadDir(m.snapshotDir()); len(left) > 0 || err != nil {
			t.Errorf("the snapshots are %v, %v", left, err)
		}
	})
}

// hasSnapshot checks the index of the snapshot that the library takes for its newest.
func (m *member) hasSnapshot(want string) {
	m.t.Helper()
	synctest.Wait()
	if got := m.Raft.Stats()["last_snapshot_index"]; got != want {
		m.t.Errorf("the newest snapshot is of entry %s, want %s", got, want)
	}
}

func TestSnapshotsOverlap(t *testing.T) {
	// beginOwn makes the member begin a snapshot of entry 5, whose write takes one timeout.
	beginOwn := func(m *member) {
		m.b.send(2, first, commands(1, 2, "2 3 4 5"), 5)
		synctest.Wait()
		time.AfterFunc(timeout, m.machine.before.block("persist"))
		m.Raft.Snapshot()
		synctest.Wait()
	}
	t.Run("the own one is older", func(t *testing.T) {
		withMember(t, func(t *testing.T, m *member) {
			beginOwn(m)
			m.b.install(2, position{7, 2}, "2 3 4 5 6 7")
			time.Sleep(timeout)
			m.hasSnapshot("7")
		})
	})
	t.Run("the own one is newer", func(t *testing.T) {
		withMember(t, func(t *testing.T, m *member) {
			beginOwn(m)
			time.AfterFunc(2*timeout, m.disk.before.block("read")) // the entry is compacted by then
			m.b.install(2, position{3, 2}, "2 3")
			m.hasSnapshot("5")
			m.hasState("2 3 4 5")
		})
	})
	t.Run("the own one waits for the main loop", func(t *testing.T) {
		withMember(t, func(t *testing.T, m *member) {
			m.b.send(2, first, commands(1, 2, "2"), 2)
			time.AfterFunc(timeout/2, func() { m.Raft.Snapshot() })
			data := io.MultiReader(strings.NewReader(filler), silence{m.b, timeout})
			if !m.b.stream(2, position{7, 2}, len(filler)+1, io.MultiReader(data, strings.NewReader("."))) {
				t.Error("the member rejects the snapshot")
			}
			time.Sleep(timeout)
			m.hasSnapshot("7")
		})
	})
}

// filler is longer than the sender's buffer, so the member receives the start of a snapshot with it.
var filler = strings.Repeat(" ", 600<<10)

// silence is an empty reader that takes some time.
type silence struct {
	peer *peer
	time time.Duration
}

func (s silence) Read([]byte) (int, error) {
	s.peer.wait(s.time)
	return 0, io.EOF
}

// The leader is paused while it sends a snapshot, and its successor needs the member's vote.
func TestStalledSnapshot(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		var sending sync.WaitGroup
		defer sending.Wait()
		sending.Go(func() {
			m.b.stream(2, position{7, 2}, len(filler)+1, io.MultiReader(strings.NewReader(filler), silence{m.b, 30 * timeout}))
		})
		time.Sleep(timeout / 2)
		began := time.Now()
		if !m.c.campaign(3, position{7, 2}) || time.Since(began) > stallTimeouts*timeout {
			t.Errorf("the member has not voted for %v", time.Since(began))
		}
		m.hasState("")
	})
}

func TestUnreadableSnapshot(t *testing.T) {
	for _, file := range []string{"state.bin", "meta.json"} {
		t.Run(file, func(t *testing.T) {
			withLeader(t, func(t *testing.T, m *member) {
				m.b.script(lag)
				m.apply("1", "2", "3")
				must(t, m.Wait(m.Raft.Snapshot()))
				paths, err := filepath.Glob(filepath.Join(m.snapshotDir(), "*", file))
				must(t, err)
				must(t, os.WriteFile(paths[0], []byte("corrupt"), 0o600))
				var received atomic.Bool
				m.b.script(func(p *peer, req raft.WithRPCHeader) raft.WithRPCHeader {
					if _, ok := req.(*raft.InstallSnapshotRequest); ok {
						received.Store(true)
					}
					return follow(p, req)
				})
				polltest.AwaitWithin(t, 5*timeout, "b to get a snapshot", received.Load)
			})
		})
	}
}

func TestInterruptedSnapshot(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		m.compacted()
		partial, err := m.snapshots.Create(1, 9, 2, voters("a"), 1, m.network)
		must(t, err)
		defer partial.Cancel()
		m.restart()
		left, err := os.ReadDir(m.snapshotDir())
		if len(left) != 1 || err != nil || !strings.HasPrefix(left[0].Name(), "2-5-") {
			t.Errorf("the snapshots are %v, %v", left, err)
		}
	})
}
