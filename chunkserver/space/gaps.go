package space

import (
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// mergeAlike returns the views without the gaps that any of them has merged.
//
// After many rollbacks, a new view merges old gaps that hold no data, while older snapshots keep those gaps. Two
// views with the same history then look like different branches, and [compare] no longer sorts them together.
func mergeAlike(views []chunk.Lineage) []chunk.Lineage {
	var starts, ends []chunk.Seq
	for _, view := range views {
		for _, r := range view {
			starts, ends = append(starts, r.From), append(ends, r.To)
		}
	}
	slices.Sort(starts)
	slices.Sort(ends)

	// Some view has merged the gap before seq if more ranges start before seq than end before it.
	merged := func(seq chunk.Seq) bool {
		started, _ := slices.BinarySearch(starts, seq)
		ended, _ := slices.BinarySearch(ends, seq)
		return started > ended
	}

	alike := make([]chunk.Lineage, len(views))
	for i, view := range views {
		for j, r := range view {
			if j > 0 && merged(r.From) {
				alike[i][len(alike[i])-1].To = r.To
			} else {
				alike[i] = append(alike[i], r)
			}
		}
	}
	return alike
}
