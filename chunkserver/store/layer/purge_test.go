package layer

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/testseed"
)

// The reach of a view can be derived from that of the preceding views. The lineages include
// those from snapshots and rollbacks, repeated rollbacks to one snapshot, and impossible ones.
func TestReachOfExtensions(t *testing.T) {
	seed := testseed.Seed()
	rng := rand.New(rand.NewPCG(seed, 0))
	for range 3000 {
		c := &column{ref: chunk.Ref{Volume: 1}}
		for seq := range chunk.Seq(20) {
			for range rng.IntN(3) {
				c.makeLayer(seq).setData(rng.IntN(4), 1)
			}
		}
		head, seq := chunk.NewLineage(), chunk.Seq(1)
		var lineages []chunk.Lineage
		for range 1 + rng.IntN(6) {
			seq += chunk.Seq(rng.IntN(3))
			lineages = append(lineages, head.Freeze(seq))
			seq++
			switch rng.IntN(4) {
			case 0:
				head = lineages[rng.IntN(len(lineages))].Rollback(seq)
			case 1:
				lineages = append(lineages, chunk.Lineage{{From: 0, To: chunk.Seq(rng.IntN(4))}, {From: 5, To: 5 + chunk.Seq(rng.IntN(9))}})
			}
		}
		// Snapshots are deleted, also those that were rolled back to.
		lineages = slices.DeleteFunc(lineages, func(chunk.Lineage) bool { return rng.IntN(3) == 0 })
		want, got := make(map[*layer]*Set), make(map[*layer]*Set)
		var before chunk.Lineage
		for _, lineage := range lineages {
			reach(c, lineage, want)
			reach(c, extension(before, lineage), got)
			before = lineage
		}
		for _, l := range c.layers {
			w, g := want[l], got[l]
			if w == nil {
				w = new(Set)
			}
			if g == nil {
				g = new(Set)
			}
			if *w != *g {
				t.Fatalf("seed %d: views %v: blocks reached in %v:\n%s", seed, lineages, l.id, cmp.Diff(w, g))
			}
		}
	}
}
