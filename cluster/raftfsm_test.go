package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

func newMachine(t *testing.T) *machine {
	t.Helper()
	state, err := fsm.Open(filepath.Join(t.TempDir(), "fsm.db"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(state.Check(), state.Close()); err != nil {
			t.Error(err)
		}
	})
	return &machine{state: state, disk: newGuard(nowhere{}, "raft.db", time.Hour)}
}

func command(index uint64, c fsm.Command) *raft.Log {
	return &raft.Log{Index: index, Type: raft.LogCommand, Data: fsm.Encode(c, fsm.Format)}
}

// persisted returns the serialized snapshot.
func persisted(t *testing.T, s raft.FSMSnapshot) []byte {
	t.Helper()
	defer s.Release()
	b := new(buffer)
	if err := s.Persist(b); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

type buffer struct{ bytes.Buffer }

func (*buffer) ID() string    { return "buffer" }
func (*buffer) Cancel() error { return nil }
func (*buffer) Close() error  { return nil }

func TestResponsesMatchEntries(t *testing.T) {
	virtual(t, func(t *testing.T) {
		m := newMachine(t)
		configuration := &raft.Log{Index: 3, Type: raft.LogConfiguration, Data: []byte("not a command")}
		responses := m.ApplyBatch([]*raft.Log{command(2, register(1, "one")), configuration, command(4, register(2, ""))})
		if r, ok := responses[0].(fsm.Result); !ok || r.Err != nil || r.Value.(fsm.Chunkserver).Address != "one" {
			t.Errorf("first command: %#v", responses[0])
		}
		if responses[1] != nil {
			t.Errorf("configuration: %#v", responses[1])
		}
		if r, ok := responses[2].(fsm.Result); !ok || r.Err == nil {
			t.Errorf("refused command: %#v", responses[2])
		}
		if r := m.Apply(&raft.Log{Index: 5, Type: raft.LogConfiguration}); r != nil {
			t.Errorf("configuration alone: %#v", r)
		}
		if m.state.Applied() != 4 || m.reached != 5 {
			t.Errorf("applied %d, reached %d", m.state.Applied(), m.reached)
		}
	})
}

// A slow Upgrade or Revive does not trip the disk timeout.
func TestLongCommandsAreNoSlowDisk(t *testing.T) {
	virtual(t, func(t *testing.T) {
		m := newMachine(t)
		var entries []fsm.LogEntry
		for i := range uint64(300) {
			entries = append(entries, fsm.LogEntry{Index: i + 1, Data: fsm.Encode(fsm.CreateVolume{User: "ann", Path: fmt.Sprint("/", i), Size: 1 << 30}, fsm.Format)})
		}
		pool := fsm.CreatePool{Name: fsm.DefaultPool, Copysets: []chunk.Copyset{{Epoch: 1, Members: []chunk.Member{{Chunkserver: 1, State: chunk.InSync}}}}}
		m.state.Apply(append(entries, fsm.LogEntry{Index: 301, Data: fsm.Encode(register(1, "one"), fsm.Format)}, fsm.LogEntry{Index: 302, Data: fsm.Encode(pool, fsm.Format)}))
		m.disk = newGuard(nowhere{}, "raft.db", time.Millisecond)
		for i, long := range []fsm.Command{fsm.Upgrade{Format: fsm.Format}, revival} {
			if r, ok := m.Apply(command(400+uint64(i), long)).(fsm.Result); !ok || r.Err != nil || m.disk.err() != nil {
				t.Errorf("%T: %v, %v", long, r, m.disk.err())
			}
		}
	})
}

// Commands that are applied between the taking of a snapshot and its writing aren't in it.
func TestSnapshotIsOfItsIndex(t *testing.T) {
	virtual(t, func(t *testing.T) {
		m := newMachine(t)
		m.Apply(command(1, register(1, "before")))
		s, err := m.Snapshot()
		if err != nil {
			t.Fatal(err)
		}
		m.Apply(command(2, register(1, "after")))

		other := newMachine(t)
		if err := other.Restore(io.NopCloser(bytes.NewReader(persisted(t, s)))); err != nil {
			t.Fatal(err)
		}
		if other.state.Applied() != 1 {
			t.Errorf("the snapshot at entry 1 is at %d", other.state.Applied())
		}
		other.state.View(func(s *fsm.State) error {
			if v := values(s)[1]; v != "before" {
				t.Errorf("the snapshot holds %q", v)
			}
			return nil
		})
		// It goes on from there, and takes snapshots at once.
		if _, err := other.Snapshot(); err != nil {
			t.Error(err)
		}
		other.capture.Release()
		other.Apply(command(2, register(1, "after")))
		mine, _ := m.state.Digest()
		if theirs, err := other.state.Digest(); err != nil || theirs != mine {
			t.Errorf("after the same entries: %x, %x, %v", mine, theirs, err)
		}
	})
}

func TestNoSnapshotDuringReplay(t *testing.T) {
	virtual(t, func(t *testing.T) {
		m := newMachine(t)
		entries := []*raft.Log{command(1, register(1, "one")), command(2, register(1, "two"))}
		m.ApplyBatch(entries)
		restarted := &machine{state: m.state, disk: m.disk}
		restarted.ApplyBatch(entries[:1])
		if s, err := restarted.Snapshot(); err == nil {
			t.Error("a state at entry 2 was taken for that of entry 1")
			s.Release()
		}
		restarted.ApplyBatch(entries[1:])
		s, err := restarted.Snapshot()
		if err != nil {
			t.Fatal(err)
		}
		s.Release()
	})
}

// A snapshot that is never written does not hold up the next state.
func TestRestoreUnderOpenSnapshot(t *testing.T) {
	virtual(t, func(t *testing.T) {
		m := newMachine(t)
		m.Apply(command(1, register(1, "one")))
		s, err := m.Snapshot()
		if err != nil {
			t.Fatal(err)
		}
		state := persisted(t, s)
		stale, err := m.Snapshot()
		if err != nil {
			t.Fatal(err)
		}
		promptly(t, "Restore", func() {
			if err := m.Restore(io.NopCloser(bytes.NewReader(state))); err != nil {
				t.Error(err)
			}
		})
		if err := stale.Persist(new(buffer)); err == nil {
			t.Error("a snapshot of a replaced state was written")
		}
		stale.Release()
	})
}

func TestFailedRestoreBreaks(t *testing.T) {
	virtual(t, func(t *testing.T) {
		m := newMachine(t)
		m.Apply(command(1, register(1, "one")))
		if err := m.Restore(io.NopCloser(bytes.NewReader([]byte("garbage")))); err == nil {
			t.Error("garbage was restored")
		}
		<-m.disk.broken
	})
}

func TestStateIsWatched(t *testing.T) {
	virtual(t, func(t *testing.T) {
		m := newMachine(t)
		m.disk.limit = time.Nanosecond
		polltest.Await(t, "a batch to take too long", func() bool {
			// On one thread, the watch runs only if the batch is long enough to be preempted.
			batch := make([]*raft.Log, 1000)
			for i := range batch {
				batch[i] = command(m.reached+1+uint64(i), register(1, "one"))
			}
			m.ApplyBatch(batch)
			return m.disk.err() != nil
		})
	})
}

// slowBatch applies a batch whose commands each take a second, and returns the time after which the disk has failed, or 0.
// Each command reads enough records to count as progress, unless the batch is stuck.
func slowBatch(t *testing.T, commands int, stuck bool) (failedAfter time.Duration) {
	const limit = 10 * time.Second
	m := newMachine(t)
	m.disk = newGuard(nowhere{}, "raft.db", limit)
	began := time.Now()
	m.state.TimeCommands(func(string, time.Duration) {
		time.Sleep(time.Second)
		if failedAfter == 0 && m.disk.err() != nil {
			failedAfter = time.Since(began)
		}
	})

	var batch []*raft.Log
	for i := range commands {
		var c fsm.Command = fsm.CreateVolume{User: "ann", Path: fmt.Sprint("/", i), Size: 1 << 30}
		if stuck {
			c = fsm.CreateVolume{} // it is refused before it reads a record
		}
		batch = append(batch, command(uint64(1+i), c))
	}
	m.ApplyBatch(batch)
	return failedAfter
}

func TestWatchdogSparesProgressUpToALimit(t *testing.T) {
	virtual(t, func(t *testing.T) {
		if after := slowBatch(t, 60, false); after != 0 {
			t.Errorf("a batch that makes progress has stopped the server after %v", after)
		}
		if after := slowBatch(t, 60, true); after < 10*time.Second || after > 11*time.Second {
			t.Errorf("a stuck batch has stopped the server after %v", after)
		}
		if after := slowBatch(t, 320, false); after < 300*time.Second || after > 301*time.Second {
			t.Errorf("an endless batch has stopped the server after %v", after)
		}
	})
}

func TestCommandsAreTimedByType(t *testing.T) {
	t.Parallel()
	var log bytes.Buffer
	m := newMachine(t)
	m.times.log = slog.New(slog.NewTextHandler(&log, nil))
	m.state.TimeCommands(m.times.observe)
	m.ApplyBatch([]*raft.Log{command(1, fsm.Upgrade{Format: fsm.Format}), command(2, fsm.Once{Command: register(1, "one")}), command(3, register(2, "two"))})
	if got := m.times.current()["RegisterChunkserver"]; got.Count != 2 {
		t.Errorf("the registrations are counted as %+v", got)
	}

	log.Reset()
	m.times.observe("Fast", slowCommand-1)
	m.times.observe("Slow", slowCommand)
	if text := log.String(); strings.Contains(text, "Fast") || !strings.Contains(text, "command=Slow") {
		t.Errorf("the log has %q", text)
	}
}
