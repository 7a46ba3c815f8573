package metadb

import (
	"errors"
	"os"
	"reflect"
	"testing"
	"time"

	"github.com/google/uuid"
	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/history"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/internal/scrub"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

type tokens = map[chunk.VolumeID]chunk.Token

var storeID = uuid.UUID{1}

// example returns a checkpoint in which all saved values differ.
func example() *Checkpoint {
	end := &journal.End{Position: journal.Position{Segment: 5, Off: 6}, Batch: 7, Chain: 8, Kept: []journal.Position{{Segment: 9, Off: 10}}}
	return &Checkpoint{
		Journal: journal.Start{First: 1, Saved: journal.Position{Segment: 2, Off: 3}, Batch: 4, End: end},
		Copysets: map[chunk.CopysetID]history.Saved{
			1: {Promised: 11, Epoch: 12, Last: 13, Commit: 14, Whole: 15, Trusted: 16, Tokens: tokens{1: {Attachment: 17, Seq: 18}}},
			2: {Tokens: tokens{1: {Attachment: 19}}},
		},
		Count: 4,
		Scrub: scrub.Position{Began: time.Unix(20, 0), Next: chunk.Ref{Volume: 21, Index: 22}},
	}
}

func noIndex(*bbolt.Tx) error { return nil }

func open(t *testing.T, dir string, store uuid.UUID) *DB {
	t.Helper()
	db, err := Open(vfs.Dir(dir), layout.IndexDBFile, store, false)
	must(t, err)
	db.KV().NoSync = true
	t.Cleanup(func() { db.Close() })
	return db
}

// withExample returns a database that has the example, and its directory.
func withExample(t *testing.T) (*DB, string) {
	t.Helper()
	dir := t.TempDir()
	db := open(t, dir, storeID)
	must(t, errors.Join(db.Save(example(), noIndex), db.Confirm()))
	return db, dir
}

func openFile(t *testing.T, dir string) vfs.File {
	t.Helper()
	file, err := vfs.Dir(dir).Open(layout.IndexDBFile)
	must(t, err)
	t.Cleanup(func() { file.Close() })
	return file
}

func expectCheckpoint(t *testing.T, db *DB, want *Checkpoint) {
	t.Helper()
	got, err := db.Load()
	must(t, err)
	if !reflect.DeepEqual(got, want) {
		t.Errorf("loaded %+v, want %+v", got, want)
	}
}

func TestSaveAndLoad(t *testing.T) {
	db, dir := withExample(t)
	want := example()
	for _, want.Damage = range []scrub.Summary{{Suspect: true, Left: 2}, {Left: 3}, {}} {
		must(t, db.SaveDamage(want.Damage))
		expectCheckpoint(t, db, want)
	}

	if db.Save(new(Checkpoint), func(*bbolt.Tx) error { return chunk.ErrNoSpace }) == nil {
		t.Error("saved a checkpoint without its index")
	}
	expectCheckpoint(t, db, want)

	must(t, db.Close())
	if _, err := open(t, dir, uuid.UUID{2}).Load(); !errors.Is(err, chunk.ErrDamaged) {
		t.Errorf("another store has loaded the checkpoint: %v", err)
	}
}

func TestTokensAreAddedOrReplaced(t *testing.T) {
	db, _ := withExample(t)
	c, added := example(), chunk.Token{Attachment: 30}
	c.Count = 5
	c.Copysets = map[chunk.CopysetID]history.Saved{1: {Replaced: true, Tokens: tokens{2: added}}, 2: {Tokens: tokens{2: added}}}
	must(t, db.Save(c, noIndex))

	c.Copysets = map[chunk.CopysetID]history.Saved{1: {Tokens: tokens{2: added}}, 2: {Tokens: tokens{1: {Attachment: 19}, 2: added}}}
	expectCheckpoint(t, db, c)
}

func TestCorruptMetaPageUndoesNothing(t *testing.T) {
	for page := range 2 {
		for _, loss := range []Loss{{}, {Unmarked: true}, {Unlisted: true}, {Unscrubbed: []chunk.CopysetID{3, 70000}}} {
			db, dir := withExample(t)
			must(t, db.ForgetEnd())
			if loss.Incomplete() {
				must(t, db.SaveLoss(loss))
			}
			must(t, db.Close())
			const transactionID = 64 // its offset in a meta page
			must(t, openFile(t, dir).WriteAt([]byte("corrupt"), int64(page*os.Getpagesize()+transactionID)))

			db = open(t, dir, storeID)
			want := example()
			want.Journal.End = nil
			expectCheckpoint(t, db, want)
			if got, err := db.LoadLoss(); !reflect.DeepEqual(got, loss) || err != nil {
				t.Errorf("without meta page %d, the loss is %+v, %v; want %+v", page, got, err, loss)
			}
		}
	}
}

// After a failed fsync, the kernel may consider the meta pages clean. Another fsync alone would then not write them.
func TestSyncRewritesMetaPages(t *testing.T) {
	db, _ := withExample(t)
	for _, op := range []string{"write", "sync"} {
		disk := vfstest.NewDisk()
		must(t, layout.Touch(disk, layout.IndexDBFile))
		disk.Fail(op)
		if err := db.Sync(disk); !errors.Is(err, vfstest.ErrFault) {
			t.Errorf("Sync returns %v although each %s fails", err, op)
		}
	}
}
