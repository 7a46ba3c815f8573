package cluster

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/cluster/internal/raftlog"
	"github.com/localsnap/localsnap/fsm"
)

// The log can be truncated at its start, and at its end only by uncommitted entries.
func TestCommittedEntriesAreKept(t *testing.T) {
	virtual(t, func(t *testing.T) {
		g, below := newLog(t)
		if err := g.StoreLogs(entries(1, 9)); err != nil {
			t.Fatal(err)
		}
		g.commits(6)
		if err := errors.Join(raftDisk{g}.Compact(1, 4), g.DeleteRange(8, 9), g.StoreLogs(entries(8, 8))); err != nil {
			t.Fatal(err)
		}
		if err := g.DeleteRange(6, 8); err == nil || !strings.Contains(err.Error(), "lost acknowledged changes") {
			t.Errorf("taking back a committed entry: %v", err)
		}
		if last, err := below.LastIndex(); err != nil || last != 8 {
			t.Errorf("the log ends at %d, %v", last, err)
		}
		again := newGuard(below, "raft.db", patience)
		if err := again.review(0); err != nil || again.committed.Load() != 6 {
			t.Errorf("after a restart %d are known to be committed, %v", again.committed.Load(), err)
		}
	})
}

// backUp copies the directory of a stopped member and returns a function that restores it.
func backUp(t *testing.T, c Config) (restore func()) {
	t.Helper()
	old := t.TempDir()
	if err := os.CopyFS(old, os.DirFS(c.Dir)); err != nil {
		t.Fatal(err)
	}
	return func() {
		t.Helper()
		if err := errors.Join(os.RemoveAll(c.Dir), os.CopyFS(c.Dir, os.DirFS(old))); err != nil {
			t.Fatal(err)
		}
	}
}

// setTerm sets the Raft term of a stopped member.
func setTerm(t *testing.T, c Config, term uint64) {
	t.Helper()
	db, err := raftlog.Open(filepath.Join(c.Dir, "raft.db"))
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(db.SetUint64([]byte("CurrentTerm"), term), db.Close()); err != nil {
		t.Fatal(err)
	}
}

// One member is restored from an old copy of its directory while another lags, so a quorum agrees
// on a history without an acknowledged command. The member that has the command does not follow
// them, even after a restart.
func TestClusterForgets(t *testing.T) {
	t.Parallel()
	for name, snapshot := range map[string]bool{"entries": false, "snapshot": true} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				c := newTrio(t)
				for i := range c.config {
					c.config[i].SnapshotAfter = 4
				}
				c.startAll()
				c.pooled()
				c.until("the upgrade", func() bool { return c.node[c.leader()].format() == fsm.Format })
				c.settled()
				c.stop(0)
				c.stop(1)
				restore := backUp(t, c.config[0])
				c.stop(2)

				c.start(0)
				c.start(2)
				c.put(2, "answered")
				c.settled()
				c.stop(0)
				c.stop(2)

				restore()
				// Raft cannot tell two histories apart within one term. Only digests detect that case.
				setTerm(t, c.config[0], 1000)
				setTerm(t, c.config[1], 1000)
				c.start(0)
				c.start(1)
				for i := range uint64(20) {
					c.put(3+i, "another history")
				}
				c.settled()
				if snapshot {
					c.snapshots()
				}
				c.start(2)
				n := c.node[2]
				err := recv(t, n.Failed())
				if !strings.Contains(err.Error(), "lost acknowledged changes") {
					t.Errorf("gave up because: %v", err)
				}
				if err := n.Close(); err != nil {
					t.Error(err)
				}
				c.node[2] = nil
				if err := c.refusedToOpen(2); !strings.Contains(err.Error(), "lost acknowledged changes") {
					t.Error(err)
				}
				c.put(3, "goes on")
				c.stop(0)
				c.stop(1)

				// What it knows is not lost.
				alone := c.config[2]
				alone.Dir, alone.Servers = filepath.Join(t.TempDir(), "alone"), alone.Servers[2:]
				if err := Bootstrap(alone, c.config[2].Dir, revival); err != nil {
					t.Fatal(err)
				}
				c.config[2] = alone
				alone.Listener = c.net.listen("c:1")
				if c.node[2], err = Open(alone); err != nil {
					t.Fatal(err)
				}
				c.has(2, "answered")
			})
		})
	}
}
