package index

import (
	"log/slog"
	"os"
	"slices"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/bolt"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newTable returns a Table that caches nothing.
func newTable(t *testing.T) *Table {
	disk, log := vfstest.NewDisk(), slog.New(slog.DiscardHandler)
	file, err := bolt.Open("db", 0o600, &bbolt.Options{OpenFile: func(name string, _ int, _ os.FileMode) (*os.File, error) { return disk.Database(name) }})
	must(t, err)
	db := &kv.DB{DB: file}
	t.Cleanup(func() { db.Close() })
	data, err := blockspace.Open(disk, "data", db, true, log)
	must(t, err)
	pages, err := blockspace.Open(disk, "pages", db, true, log)
	must(t, err)
	return New(db, data, pages, func() error { return nil }, 0)
}

// save takes a checkpoint at a given time, and calls between while it is in progress.
func save(t *testing.T, table *Table, now time.Time, between func()) {
	t.Helper()
	u := table.Capture()
	u.Now = now
	between()
	must(t, table.WritePages(u))
	must(t, table.db.Update(func(tx *bbolt.Tx) error { return table.Save(tx, u) }))
	table.Saved(u)
}

// Entries of any shape survive edits, repacking and deletions that overlap checkpoints. One part has
// enough layers for a page of several blocks.
func TestEntriesAgainstModel(t *testing.T) {
	for _, cacheBytes := range []int64{0, 24 << 10} { // the second holds some pages, and single records of others
		testEntries(t, cacheBytes)
	}
}

func testEntries(t *testing.T, cacheBytes int64) {
	table, rng, ref := newTable(t), testseed.Rand(t, 0), chunk.Ref{Volume: 1}
	table.cacheBytes = cacheBytes
	model, next := make(map[chunk.Part]Entry), Location(chunk.PartBlocks)
	edit := func() {
		if rng.IntN(1000) == 0 {
			must(t, table.Delete(ref, Stamp{}))
			clear(model)
		}
		of := chunk.Part{Ref: ref, Seq: chunk.Seq(rng.IntN(40)), Part: uint8(rng.IntN(chunk.Parts) * rng.IntN(2))}
		must(t, table.Edit(of, Stamp{}, func(e *Entry) error {
			if want := model[of]; e.Data != want.Data || e.Zero != want.Zero {
				t.Fatalf("%v has data %x and zeros %x, want %x and %x", of, e.Data, e.Zero, want.Data, want.Zero)
			}
			for j := range Each(e.Data) {
				if e.Locations[j] != model[of].Locations[j] || e.Sums[j] != model[of].Sums[j] {
					t.Fatalf("block %d of %v differs", j, of)
				}
			}
			blocks := []uint64{all, 1 << rng.IntN(64), rng.Uint64(), rng.Uint64() & rng.Uint64() & rng.Uint64() & rng.Uint64()}[rng.IntN(4)]
			switch rng.IntN(5) {
			case 0:
				e.SetZero(blocks)
			case 1:
				e.Data, e.Zero = e.Data&^blocks, e.Zero&^blocks
			default:
				for j := range Each(blocks) {
					e.Set(j, next, rng.Uint32())
					next++
				}
			}
			model[of] = *e
			return nil
		}))
	}
	for range 100 {
		for range rng.IntN(80) {
			edit()
		}
		save(t, table, time.Now(), func() { edit(); edit() })
	}
	must(t, table.Audit(func(err error) { t.Error(err) }))
	if bytes := table.CacheBytes(); bytes > cacheBytes {
		t.Errorf("%d bytes are cached", bytes)
	}
}

// fill writes and saves the first n chunks of volume 1.
func fill(t *testing.T, table *Table, n uint32) {
	for index := range n {
		for i := range uint8(chunk.Parts) {
			must(t, table.Edit(chunk.Part{Ref: chunk.Ref{Volume: 1, Index: index}, Seq: 1, Part: i}, Stamp{LSN: 1 << 30}, func(e *Entry) error {
				for j := range chunk.PartBlocks {
					e.Set(j, Location(int(index)*chunk.Blocks+int(i+1)*chunk.PartBlocks+j), ^uint32(0))
				}
				return nil
			}))
		}
	}
	save(t, table, time.Now(), func() {})
}

// A full cache takes one record of a page at its first miss, and all of them at its second.
func TestPageAdmission(t *testing.T) {
	table := newTable(t)
	table.cacheBytes = 64 << 10
	fill(t, table, 8)
	for n, step := range []struct{ part, reads uint64 }{{0, 1}, {0, 1}, {1, 2}, {2, 2}, {0, 2}} {
		e, err := table.Entry(chunk.Part{Ref: chunk.Ref{Volume: 1}, Seq: 1, Part: uint8(step.part)})
		must(t, err)
		if reads := table.Stats().PageReads; reads != step.reads || e.Locations[0] != Location(step.part+1)*chunk.PartBlocks {
			t.Errorf("step %d: %d reads, want %d; location %d", n, reads, step.reads, e.Locations[0])
		}
	}
}

// The estimate of a checkpoint's memory counts database pages for each changed chunk, up to the size of
// the database.
func TestTxBytes(t *testing.T) {
	table := newTable(t)
	const chunks = 200
	fill(t, table, chunks)
	save(t, table, time.Now(), func() {})
	for index := range uint32(chunks) {
		must(t, table.Edit(chunk.Part{Ref: chunk.Ref{Volume: 1, Index: index}, Seq: 2}, Stamp{}, func(e *Entry) error {
			e.SetZero(1)
			return nil
		}))
		if bytes := table.Stats().TxBytes; index == 1 && bytes != 16<<10 || bytes > 256<<10 {
			t.Fatalf("%d bytes for %d chunks", bytes, index+1)
		}
	}
}

// A fresh chunk takes five pages, and a lookup reads one of them.
func TestSizeOfFreshChunk(t *testing.T) {
	table := newTable(t)
	fill(t, table, 1)
	var block [1]Block
	must(t, table.Locate(chunk.NewView(1, chunk.NewLineage(), nil), 0, 1000, block[:], true))
	if pages, reads := table.pages.Usage().Used, table.Stats().PageReads; pages != 5 || reads != 1 || block[0].Location != 1064 {
		t.Errorf("%d pages, %d reads, block %+v", pages, reads, block[0])
	}
}

// An expired tombstone is removed, and makes the changes before it unknown.
func TestTombstonesExpire(t *testing.T) {
	table, ref, now := newTable(t), chunk.Ref{Volume: 1}, time.Now()
	must(t, table.Edit(chunk.Part{Ref: ref, Seq: 1}, Stamp{3, 5}, func(e *Entry) error {
		e.SetZero(1)
		return nil
	}))
	must(t, table.Delete(ref, Stamp{3, 9}))
	for _, age := range []time.Duration{0, tombstoneLife - time.Minute, tombstoneLife + time.Minute} {
		save(t, table, now.Add(age), func() {})
		must(t, table.Restore())
		refs, complete, err := table.Changed(3, 8, chunk.Ref{}, 10)
		if alive := age < tombstoneLife; complete != alive || slices.Contains(refs, ref) != alive || err != nil {
			t.Errorf("after %v: changed %v, complete %t, %v", age, refs, complete, err)
		}
	}
	if _, complete, _ := table.Changed(3, 9, chunk.Ref{}, 10); !complete {
		t.Error("the changes after the deletion are unknown")
	}
}
