package cluster

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/damagetest"
)

// refusedToOpen returns why member i does not start.
func (c *trio) refusedToOpen(i int) error {
	c.t.Helper()
	c.config[i].Listener = c.net.listen(server(c.config[i].ID).Raft)
	n, err := Open(c.config[i])
	if err == nil {
		c.node[i] = n
		c.t.Fatalf("%s starts", c.config[i].ID)
	}
	return err
}

// A member does not rebuild its state from a corrupt log.
func TestDamagedLogIsRefused(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		c.put(1, "truth")
		c.put(2, "after")
		c.settled()
		c.stop(0)
		check(t, damagetest.Flip(logPath(c.config[0]), []byte("truth"), 0))
		for range 2 {
			if err := c.refusedToOpen(0); !errors.Is(err, chunk.ErrDamaged) || !strings.Contains(err.Error(), "raft.db") || !strings.Contains(err.Error(), "remove-dead") {
				t.Error(err)
			}
		}
		c.has(1, "truth")
	})
}

// A member does not rebuild its state from a corrupt snapshot.
func TestDamagedSnapshotIsRefused(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newTrio(t)
		for i := range c.config {
			c.config[i].SnapshotAfter = 4
		}
		c.startAll()
		for i := range uint64(10) {
			c.put(i, "value")
		}
		c.settled()
		c.snapshots()
		c.stop(0)
		paths, err := filepath.Glob(filepath.Join(c.config[0].Dir, "snapshots", "*", "state.bin"))
		if err != nil || len(paths) == 0 {
			t.Fatal("no snapshot: ", err)
		}
		for _, path := range paths {
			if err := os.Truncate(path, 9000); err != nil {
				t.Fatal(err)
			}
		}
		if err := os.Remove(statePath(c.config[0])); err != nil {
			t.Fatal(err)
		}
		if err := c.refusedToOpen(0); !errors.Is(err, chunk.ErrDamaged) || !strings.Contains(err.Error(), "snapshots") || !strings.Contains(err.Error(), "remove-dead") {
			t.Error(err)
		}
	})
}

// A leader stops instead of replicating a corrupt entry.
func TestDamagedEntryIsNotSent(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		bad := c.leader()
		behind := (bad + 1) % 3
		c.stop(behind)
		c.put(1, "truth")
		for range 256 { // evicts the intact copy from the log's cache
			c.put(2, "later")
		}
		time.Sleep(time.Second) // an idle log moves its entries from the journal to raft.db
		synctest.Wait()
		check(t, damagetest.Flip(damagetest.InMemory(logPath(c.config[bad])), []byte("truth"), 0))
		c.start(behind)
		if err := recv(t, c.node[bad].Failed()); !errors.Is(err, chunk.ErrDamaged) {
			t.Errorf("gave up because: %v", err)
		}
		if err := c.node[bad].Close(); err != nil {
			t.Error(err)
		}
		c.node[bad] = nil
		c.has(1, "truth")
		c.settled()
	})
}

// bare takes the marks of a stopped member's last entries but some, as if an earlier
// version had stored them.
func bare(t *testing.T, c Config, n, but uint64) {
	t.Helper()
	db, err := raftboltdb.NewBoltStore(filepath.Join(c.Dir, "raft.db"))
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	last, err := db.LastIndex()
	if err != nil {
		t.Fatal(err)
	}
	for i := last - but - n + 1; i <= last-but; i++ {
		var l raft.Log
		err := db.GetLog(i, &l)
		l.Extensions = nil
		if err := errors.Join(err, db.StoreLog(&l)); err != nil {
			t.Fatal(err)
		}
	}
}

// An older version may append unmarked entries during a downgrade, but an entry that had a mark
// must still have it.
func TestEarlierVersionGoesOn(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		for i := range uint64(6) {
			c.put(i, "value")
		}
		c.settled()
		c.stop(0)
		bare(t, c.config[0], 3, 0)
		c.start(0)
		for i := range uint64(3) {
			c.put(i, "new value")
		}
		c.settled()
		c.stop(0)
		c.start(0)
		c.settled()
		c.stop(0)
		bare(t, c.config[0], 1, 1)
		if err := c.refusedToOpen(0); !errors.Is(err, chunk.ErrDamaged) {
			t.Error(err)
		}
	})
}

// newLog returns the guard of a new log and its underlying storage.
func newLog(t *testing.T) (*guard, disk) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "raft.db")
	db, err := raftboltdb.New(raftboltdb.Options{Path: path, NoSync: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	log := struct {
		*raftboltdb.BoltStore
		withoutJournal
	}{BoltStore: db}
	return newGuard(log, path, patience), log
}

func entries(from, to uint64) (entries []*raft.Log) {
	for i := from; i <= to; i++ {
		entries = append(entries, &raft.Log{Index: i, Term: 7, Data: []byte{byte(i)}})
	}
	return entries
}

// Marks are not replicated.
func TestMarksAreNotReplicated(t *testing.T) {
	virtual(t, func(t *testing.T) {
		g, below := newLog(t)
		sent := entries(1, 3)
		if err := g.StoreLogs(sent); err != nil {
			t.Fatal(err)
		}
		var l raft.Log
		if err := below.GetLog(2, &l); err != nil || len(l.Extensions) != markLen {
			t.Errorf("stored as %+v, %v", l, err)
		}
		if err := g.GetLog(2, &l); err != nil || l.Extensions != nil || sent[1].Extensions != nil {
			t.Errorf("read as %+v, %v", l, err)
		}
	})
}

// The term and the vote have checksums, in a form that is compatible with older versions in both
// directions.
func TestNumbersAreChecked(t *testing.T) {
	virtual(t, func(t *testing.T) {
		g, below := newLog(t)
		key := []byte("CurrentTerm")
		if err := errors.Join(below.SetUint64([]byte("old"), 6), g.SetUint64(key, 7)); err != nil {
			t.Fatal(err)
		}
		if n, err := g.GetUint64([]byte("old")); err != nil || n != 6 {
			t.Errorf("without a checksum: %d, %v", n, err)
		}
		if n, err := g.GetUint64(key); err != nil || n != 7 {
			t.Errorf("with one: %d, %v", n, err)
		}
		if n, err := below.GetUint64(key); err != nil || n != 7 {
			t.Errorf("read by an earlier version: %d, %v", n, err)
		}
		value, err := below.Get(key)
		value[7] ^= 2
		if err := errors.Join(err, below.Set(key, value)); err != nil {
			t.Fatal(err)
		}
		if n, err := g.GetUint64(key); !errors.Is(err, chunk.ErrDamaged) {
			t.Errorf("damaged: %d, %v", n, err)
		}
	})
}

// An earlier version leaves a gap between a snapshot and the following log entries.
func TestReviewClosesGap(t *testing.T) {
	virtual(t, func(t *testing.T) {
		for snapshot, whole := range map[uint64]bool{99: true, 98: false} {
			g, below := newLog(t)
			if err := errors.Join(below.StoreLogs(entries(1, 3)), below.StoreLogs(entries(100, 101))); err != nil {
				t.Fatal(err)
			}
			err := g.review(snapshot)
			if first, _ := below.FirstIndex(); whole && (err != nil || first != 100) || !whole && (!errors.Is(err, chunk.ErrDamaged) || first != 1) {
				t.Errorf("with a snapshot of entry %d the log begins at %d, %v", snapshot, first, err)
			}
		}
	})
}
