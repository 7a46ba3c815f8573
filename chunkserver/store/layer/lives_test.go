package layer

import (
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/space"
)

// livesOf returns the lives of a chunk's blocks.
func livesOf(t *testing.T, table *Table, ref chunk.Ref) space.Lives {
	t.Helper()
	encoded, err := table.Lives(ref, nil, 2)
	must(t, err)
	lives, err := space.Parse([]byte(encoded))
	must(t, err)
	return lives
}

// Cached block lifetimes match the blocks, whether those are in memory, saved or modified.
// Only the first change after a query is reported.
func TestLivesAreKeptUntilSomethingChanges(t *testing.T) {
	t.Parallel()
	table := openTable(t, 1) // so columns are dropped as soon as they are saved
	ref := chunk.Ref{Volume: 7, Index: 3}
	shown := func(blocks, ended uint64) {
		t.Helper()
		all, _, _ := livesOf(t, table, ref).Blocks()
		shares := livesOf(t, table, ref).Shares([]chunk.Lineage{chunk.NewLineage()})
		if all != blocks || shares[0].Shown != blocks-ended {
			t.Errorf("%d blocks, of which the head shows %d; want %d, of which %d are written over", all, shares[0].Shown, blocks, ended)
		}
	}
	write := func(seq chunk.Seq, first, n int) {
		t.Helper()
		must(t, table.Write(chunk.LayerID{Ref: ref, Seq: seq}, Stamp{}, first, make([]uint32, n)))
	}
	since := uint64(0)
	altered := func(want ...chunk.VolumeID) {
		t.Helper()
		var got []chunk.VolumeID
		before := since
		if got, since = table.Altered(since); !slices.Equal(got, want) {
			t.Errorf("altered since %d: volumes %v, want %v", before, got, want)
		}
	}
	shown(0, 0)
	altered()
	write(1, 0, 70)
	write(1, 0, 71)
	altered(7)
	write(1, 0, 72) // Lives has not been called since
	altered()
	shown(72, 0)
	write(2, 60, 10)
	shown(82, 10)
	altered(7)
	save(t, table)
	for other := range uint32(10) { // makes the table drop what it can
		livesOf(t, table, chunk.Ref{Volume: 8, Index: 3 + shards*other})
		must(t, table.look(chunk.Ref{Volume: 8, Index: 3 + shards*other}, func(*column) {}))
	}
	if table.shard(3).columns.get(ref) != nil {
		t.Fatal("the chunk is in memory still, so this tests less than it should")
	}
	shown(82, 10)
	altered()
	must(t, table.Zero(chunk.LayerID{Ref: ref, Seq: 2}, Stamp{}, 0, 1))
	altered(7)
	shown(82, 11)
	must(t, table.Clear(ref))
	altered(7)
	shown(0, 0)

	write(3, 0, 1) // behind a turn that is not known yet, so this must not stay
	shown(1, 0)
	if _, kept := table.shard(3).lives[ref]; kept {
		t.Error("lives are kept that were worked out without knowing all turns")
	}
}
