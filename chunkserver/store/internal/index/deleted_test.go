package index

import (
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// zeroPart changes one part of the first chunk of a volume, in copyset 0.
func zeroPart(t *testing.T, table *Table, volume chunk.VolumeID, part uint8, lsn chunk.LSN) chunk.Part {
	of := chunk.Part{Ref: chunk.Ref{Volume: volume}, Seq: 1, Part: part}
	must(t, table.Edit(of, Stamp{LSN: lsn}, func(e *Entry) error {
		e.SetZero(1)
		return nil
	}))
	return of
}

func TestTombstonesAreBounded(t *testing.T) {
	const perRound, kept = 1500, minTombstones - minTombstones/8
	table, now := newTable(t), time.Now()
	var lsn chunk.LSN
	for round, want := range []int{perRound, 2 * perRound, kept, kept, kept + perRound} {
		switch round {
		case 2: // a restart
			table = New(table.db, table.data, table.pages, table.probe, 0)
			must(t, table.Restore())
		case 4:
			table.blocks.Store(2 * minTombstones * chunk.Blocks)
		}

		for range perRound {
			lsn++
			must(t, table.Delete(zeroPart(t, table, chunk.VolumeID(lsn), 0, lsn).Ref, Stamp{LSN: lsn}))
		}
		save(t, table, now.Add(time.Duration(round)*time.Second), func() {})

		horizon := lsn - chunk.LSN(want)
		refs, _, err := table.Changed(0, 0, chunk.Ref{}, int(lsn))
		must(t, err)
		if len(refs) != want || table.tombstones != want || table.horizons[0] != horizon {
			t.Fatalf("round %d: %d tombstones, counted as %d, after LSN %d; want %d after %d", round, len(refs), table.tombstones, table.horizons[0], want, horizon)
		}
	}

	must(t, table.db.View(func(tx *bbolt.Tx) error {
		if n := countTombstones(tx, 10); n != uncounted {
			t.Errorf("a count that stops early returns %d", n)
		}
		return nil
	}))
}

// A stale replica from before the deletion still has the part, and must not be taken for current.
func TestChunkReturnsAfterItsTombstone(t *testing.T) {
	table, now := newTable(t), time.Now()
	deleted := zeroPart(t, table, 1, 0, 5)
	must(t, table.Delete(deleted.Ref, Stamp{LSN: 9}))
	save(t, table, now, func() {})
	save(t, table, now.Add(2*tombstoneLife), func() {})

	zeroPart(t, table, 1, 1, 12)
	for _, when := range []string{"before", "after"} {
		for lsn, want := range map[chunk.LSN]bool{8: false, 9: true} {
			if got, err := table.Unchanged(deleted, lsn); got != want || err != nil {
				t.Errorf("%s the checkpoint, the part is unchanged since %d: %v, %v", when, lsn, got, err)
			}
		}
		save(t, table, now, func() {})
	}
}

func TestDeletedChunksLeaveTheCache(t *testing.T) {
	table := newTable(t)
	table.cacheBytes = 1 << 30
	checkpoint := func() { save(t, table, time.Now(), func() {}) }
	live, inherited := zeroPart(t, table, 1, 0, 1).Ref, chunk.Ref{Volume: 1, Index: 1}
	must(t, table.Prefetch(inherited, 1, true))

	var first int64
	for volume := chunk.VolumeID(2); volume < 20; volume++ {
		must(t, table.Prefetch(chunk.Ref{Volume: volume, Index: 1}, 1, true))
		for part := range uint8(2) { // the second checkpoint replaces the page
			zeroPart(t, table, volume, part, 1)
			checkpoint()
		}
		must(t, table.Delete(chunk.Ref{Volume: volume}, Stamp{}))
		checkpoint()

		must(t, table.Prefetch(inherited, 1, false))
		if first == 0 {
			first = table.CacheBytes()
		}
	}

	must(t, table.Prefetch(live, 1, false))
	if last := table.CacheBytes(); last != first || table.Stats().PageReads > 0 {
		t.Errorf("the cache has grown from %d to %d bytes, with %+v", first, last, table.Stats())
	}
}
