package cluster

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster/internal/raftguard"
)

// logInMemory is a disk without a file.
type logInMemory struct {
	*raft.InmemStore
	withoutJournal
}

func (logInMemory) Close() error { return nil }

// snapshotAfter returns the snapshot of a member that has applied a log.
func snapshotAfter(t *testing.T, log ...*raft.Log) io.ReadCloser {
	m := newMachine(t)
	m.ApplyBatch(log)
	s, err := m.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	return io.NopCloser(bytes.NewReader(persisted(t, s)))
}

// After a restart, a member knows of committed commands that it has not replayed yet. A snapshot must include them.
func TestSnapshotNeedsCommandsThatAwaitReplay(t *testing.T) {
	first, second := command(1, register(1, "one")), command(2, register(2, "two"))
	log := []*raft.Log{first, second, {Index: 3, Type: raft.LogBarrier}}
	restarted := func(t *testing.T) (*machine, logInMemory) {
		m, store := newMachine(t), logInMemory{InmemStore: raft.NewInmemStore()}
		m.disk = newGuard(store, "raft.db", time.Hour)
		if err := m.disk.StoreLogs(log); err != nil {
			t.Fatal(err)
		}
		m.disk.commits(3)
		return m, store
	}
	virtual(t, func(t *testing.T) {
		m, _ := restarted(t)
		if err := m.Restore(snapshotAfter(t, first)); !errors.Is(err, raftguard.Conflict{Entry: 2}) || m.state.Applied() != 0 {
			t.Errorf("a snapshot without the second command: %v, and the state is at %d", err, m.state.Applied())
		}
		m, _ = restarted(t)
		if err := m.Restore(snapshotAfter(t, first, second)); err != nil {
			t.Errorf("a snapshot with all commands: %v", err)
		}

		// A corrupt entry may be a command that the snapshot lacks.
		m, store := restarted(t)
		if err := store.StoreLog(&raft.Log{Index: 3, Type: raft.LogBarrier}); err != nil {
			t.Fatal(err)
		}
		if _, err := m.lastCommitted(); !errors.Is(err, chunk.ErrDamaged) {
			t.Errorf("the search has passed a corrupt entry: %v", err)
		}
		if err := m.Restore(snapshotAfter(t, first, second)); err == nil || m.state.Applied() != 0 {
			t.Errorf("beside a corrupt entry: %v, and the state is at %d", err, m.state.Applied())
		}
	})
}

// The process exits after the announcement. It must wait until the others have read that, but not forever.
func TestAnnouncementWaitsForReplies(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		n := c.node[(c.leader()+1)%3]
		announce := func() time.Duration {
			began := time.Now()
			n.announceFailure(errors.New("the disk has failed"))
			return time.Since(began)
		}
		if took := announce(); took >= n.config.Timeout {
			t.Errorf("with replies, it takes %v", took)
		}
		defer c.net.hold(n.self.Raft)()
		if took := announce(); took != 2*n.config.Timeout {
			t.Errorf("without replies, it takes %v, want %v", took, 2*n.config.Timeout)
		}
	})
}

func TestNegativeDiskTimeoutIsInvalid(t *testing.T) {
	t.Parallel()
	c := Config{ID: "a", Dir: "d", Log: slog.New(slog.DiscardHandler), Servers: []Server{server("a")}}
	if err := c.Validate(); err != nil {
		t.Fatal(err)
	}
	c.DiskTimeout = -time.Second
	if c.Validate() == nil {
		t.Error("the configuration is valid")
	}
}
