package index

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/purgeviews"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// randomPurge returns a purge of a volume with a random history, and the gaps that its lineages have merged.
func randomPurge(rng *rand.Rand) (purge chunk.Op, merged []chunk.Range) {
	purge = chunk.Op{Kind: chunk.OpPurge, Ref: chunk.Ref{Volume: 1}, UpTo: 1}
	newest := chunk.NewLineage().Freeze(chunk.Seq(rng.IntN(2)))
	for range 150 {
		switch event := rng.IntN(100); {
		case event < 2 && len(purge.Views) > 0: // a rollback to an older snapshot
			newest = purge.Views[rng.IntN(len(purge.Views))].Lineage()
		case event < 4 && !newest.Sees(1) && !newest.Sees(2): // the head gains layer 1
			newest = append(chunk.Lineage{{From: 0, To: 1}}, newest[1:]...)
		case event < 20 && len(newest) > 20:
			merged = append(merged, chunk.Range{From: newest[1].To + 1, To: newest[2].From - 1})
			newest = append(chunk.Lineage{newest[0], {From: newest[1].From, To: newest[2].To}}, newest[3:]...)
		}

		failedDrafts := chunk.Seq(rng.IntN(3))
		purge.UpTo += 1 + failedDrafts
		newest = newest.Rollback(purge.UpTo).Freeze(purge.UpTo)
		for range rng.IntN(5) / 2 { // the snapshot is deleted, stays, or equals the head
			purge.Views = append(purge.Views, chunk.NewView(1, newest, nil))
		}
	}

	purge.Views = purge.Views[rng.IntN(len(purge.Views)/2):]
	rng.Shuffle(len(purge.Views), func(i, j int) { purge.Views[i], purge.Views[j] = purge.Views[j], purge.Views[i] })
	return purge, merged
}

// Two chunks have the same random layers, some of which are lost. One gets a purge, and the other its shortened form.
// Both must keep the same blocks. If a replica wrongly has layers in merged gaps, it may keep more, but never less.
func TestShortenedPurgeKeepsTheSameBlocks(t *testing.T) {
	t.Parallel()
	const rounds = 300
	rng, table, shortened := testseed.Rand(t, 0), newTable(t), 0

	for round := range uint32(rounds) {
		purge, merged := randomPurge(rng)
		original, twin := chunk.Ref{Volume: 1, Index: 2 * round}, chunk.Ref{Volume: 1, Index: 2*round + 1}
		fillsGaps, spacing := round%4 == 0, 1+rng.IntN(20)
		for seq := range purge.UpTo + 3 {
			inGap := slices.ContainsFunc(merged, func(gap chunk.Range) bool { return gap.From <= seq && seq <= gap.To })
			written := seq <= 1 || rng.IntN(spacing) == 0
			if written && (fillsGaps || !inGap) {
				addRandomLayer(t, table, rng, seq, original, twin)
			}
		}

		purge.Ref = original
		must(t, table.Purge(&purge, Stamp{LSN: 2}))
		purge.Ref = twin
		ops := purgeviews.Shorten(purge)
		shortened += len(ops) - 1
		for _, op := range ops {
			must(t, op.Validate())
			must(t, table.Purge(&op, Stamp{LSN: 2}))
		}

		for seq := range purge.UpTo + 3 {
			var want, got Entry
			must(t, table.Source(chunk.Part{Ref: original, Seq: seq}, &want))
			must(t, table.Source(chunk.Part{Ref: twin, Seq: seq}, &got))
			if fillsGaps {
				got.Zero, got.Lost = got.Zero&want.Zero, got.Lost && want.Lost
			}
			if got.Zero != want.Zero || got.Lost != want.Lost {
				t.Fatalf("round %d: layer %d keeps %x (lost: %v), want %x (lost: %v)", round, seq, got.Zero, got.Lost, want.Zero, want.Lost)
			}
		}
	}

	if shortened < rounds/2 {
		t.Errorf("only %d of %d purges were shortened", shortened, rounds)
	}
}

// addRandomLayer adds the same layer to the first part of each chunk.
func addRandomLayer(t *testing.T, table *Table, rng *rand.Rand, seq chunk.Seq, refs ...chunk.Ref) {
	blocks, lost := rng.Uint64(), rng.IntN(10) == 0
	for _, ref := range refs {
		must(t, table.Edit(chunk.Part{Ref: ref, Seq: seq}, Stamp{LSN: 1}, func(e *Entry) error {
			e.SetZero(blocks)
			e.Lost = lost
			return nil
		}))
	}
}
