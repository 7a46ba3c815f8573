package cluster

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster/internal/raftlog"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/damagetest"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// startSingle starts a cluster of one member, which has a snapshot and later entries.
func startSingle(t *testing.T) *trio {
	c := newMembers(t, "a")
	c.config[0].SnapshotAfter = 1
	c.start(0)
	c.until("the newest format", func() bool { return c.node[0].format() == fsm.Format })
	c.put(1, "truth")
	c.snapshots()
	c.put(2, "later")
	c.put(3, "last")
	return c
}

// A member that finds a corrupt record stops, and rebuilds its state without a peer.
func TestCorruptStateIsRebuilt(t *testing.T) {
	t.Parallel()
	for name, use := range map[string]func(*testing.T, *Node) error{
		"read":     func(t *testing.T, n *Node) error { _, err := get(t.Context(), n, 1); return err },
		"command":  func(t *testing.T, n *Node) error { _, err := n.Apply(t.Context(), register(1, "truth")); return err },
		"snapshot": func(_ *testing.T, n *Node) error { return n.raft.Snapshot().Error() },
		"backup":   func(t *testing.T, n *Node) error { return n.Backup(t.Context(), io.Discard) },
	} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				c := startSingle(t)
				n := c.node[0]
				synctest.Wait()
				check(t, damagetest.Flip(damagetest.InMemory(statePath(n.config)), []byte("truth"), 0))

				err := use(t, n)
				if final := errors.As(err, new(*fsm.Error)) || errors.Is(err, chunk.ErrDamaged); err == nil || final {
					t.Errorf("the caller gets %v", err)
				}

				found := time.Now()
				if err := recv(t, n.Failed()); !errors.Is(err, ErrRestart) {
					t.Errorf("the member fails with %v", err)
				}
				if took := time.Since(found); took > 2*commitNoticeTime { // after a failed command, machine.stopAt waits for commitNoticeTime
					t.Errorf("the member has kept serving for %v", took)
				}
				check(t, n.Close())

				c.start(0)
				c.has(1, "truth")
				c.has(3, "last")
			})
		})
	}
}

func TestFailedSaveCostsReplay(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startSingle(t)
		check(t, os.Symlink("/dev/full", statePath(c.config[0])+".tmp"))
		check(t, c.node[0].Close())
		c.start(0)
		c.has(3, "last")
	})
}

func TestFailedRebuildKeepsState(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startSingle(t)
		c.stop(0)
		state := statePath(c.config[0])
		snapshots, err := filepath.Glob(filepath.Join(snapshotsPath(c.config[0]), "*", "state.bin"))
		check(t, errors.Join(err, damagetest.Flip(state, []byte("truth"), 0), os.Truncate(snapshots[0], 100)))
		before, err := os.ReadFile(state)
		check(t, err)

		err = c.refusedToOpen(0)
		if damage, ok := errors.AsType[*DamageError](err); !ok || damage.Path != snapshots[0] {
			t.Errorf("the start fails with %v", err)
		}
		if after, err := os.ReadFile(state); !bytes.Equal(before, after) {
			t.Errorf("fsm.db has changed: %v", err)
		}
	})
}

func TestOnlyDamageCausesRebuild(t *testing.T) {
	for cause, want := range map[error]bool{
		fsm.ErrUnsealed: true, syscall.EIO: true,
		fsm.ErrNewerFormat: false, syscall.EACCES: false, syscall.ENOMEM: false, syscall.EMFILE: false,
	} {
		if got := needsRebuild(fmt.Errorf("open: %w", &fs.PathError{Err: cause})); got != want {
			t.Errorf("%v causes a rebuild: %v", cause, got)
		}
	}

	virtual(t, func(t *testing.T) {
		c := startSingle(t)
		c.stop(0)
		check(t, errors.Join(os.Remove(statePath(c.config[0])), os.Mkdir(statePath(c.config[0]), 0o700)))
		if err := c.refusedToOpen(0); !errors.Is(err, syscall.EISDIR) || errors.As(err, new(*DamageError)) {
			t.Errorf("the start fails with %v", err)
		}
	})
}

// A member that has never stopped cleanly still notices that its log is lost.
func TestLostLogAfterFirstCrash(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startSingle(t)
		crashed := filepath.Join(t.TempDir(), "crashed")
		check(t, os.CopyFS(crashed, os.DirFS(c.config[0].Dir)))
		c.stop(0)
		c.config[0].Dir = crashed
		check(t, os.Truncate(logPath(c.config[0]), 0))
		check(t, os.RemoveAll(journalPath(c.config[0]))) // the state file alone must show that there was a log

		_, before := ReadOwner(crashed)
		start := c.refusedToOpen(0)
		_, after := ReadOwner(crashed)
		for _, err := range []error{before, start, after} {
			if damage, ok := errors.AsType[*DamageError](err); !ok || damage.Path != logPath(c.config[0]) {
				t.Errorf("got %v, want a damaged log", err)
			}
		}
	})
}

// A member crashes before it has saved the roster with a replaced member, and that one becomes the leader.
func TestCrashAfterReplacement(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		_, err := c.node[c.leader()].Apply(t.Context(), fsm.InitCluster{Settings: fsm.DefaultSettings(key(9))})
		check(t, err)
		c.until("the roster", func() bool { return len(c.node[0].roster().Directories) == 3 })
		outdated, err := json.Marshal(c.node[0].roster())
		check(t, err)
		state, err := os.ReadFile(statePath(c.config[0]))
		check(t, err)

		c.stop(2)
		check(t, errors.Join(c.node[c.leader()].Remove(t.Context(), "c", true), os.RemoveAll(c.config[2].Dir)))
		c.config[2].Join = func() (uuid.UUID, error) { return key(9), nil }
		c.start(2)
		check(t, c.node[c.leader()].Join(t.Context(), server("c")))
		c.until("c to lead", func() bool { return c.node[c.leader()].Transfer(t.Context(), "c") == nil })
		c.settled()

		c.stop(0)
		log, err := raftlog.Open(logPath(c.config[0]))
		check(t, err)
		check(t, errors.Join(log.Set(keyRoster, outdated), log.Close(), os.WriteFile(statePath(c.config[0]), state, 0o600)))
		c.start(0)
		c.put(1, "one")
		c.settled()
	})
}
