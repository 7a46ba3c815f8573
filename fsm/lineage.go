package fsm

import (
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A rollback leaves a gap in the head's lineage, which hides the abandoned layers. Once those layers are
// purged, the gap hides nothing, and a lineage without it shows the same data. So a rollback omits such gaps
// from the new head. The lineages of existing snapshots never change.

// keptGaps is the number of newest gaps that are never merged. A replica that has missed a purge still has
// the abandoned layers, and an operator can make it current by accepting a loss.
const keptGaps = maxRanges / 2

// mergeGaps returns the lineage of a snapshot of v, without the old gaps that hold no data.
func (s *State) mergeGaps(v Volume, lineage chunk.Lineage) chunk.Lineage {
	old := len(lineage) - 1 - keptGaps
	if old <= 0 || !s.purgesAreFinal(v) {
		return lineage
	}

	views := []chunk.Lineage{v.Lineage}
	for _, n := range s.snapshotsOf(v) {
		views = append(views, n.Lineage)
	}

	merged := chunk.Lineage{lineage[0]}
	for i, next := range lineage[1:] {
		gap := chunk.Range{From: lineage[i].To + 1, To: next.From - 1}
		if i < old && !v.awaitsPurge(gap) && !anyReads(views, gap) {
			merged[len(merged)-1].To = next.To
		} else {
			merged = append(merged, next)
		}
	}
	return merged
}

// purgesAreFinal reports whether the layers that a purge of v has freed cannot come back.
func (s *State) purgesAreFinal(v Volume) bool {
	switch {
	case s.Format() < 11:
		return false
	case !v.Purgeable():
		return false
	case v.Move != nil: // the target keeps the copies of deleted snapshots until the move ends
		return false
	case s.count(byCurrent, "") > 0: // a member that misses purges can take over; see current.go
		return false
	}
	return true
}

// awaitsPurge reports whether layers in a gap may still hold garbage. The removal of their last view has
// recorded them in Dirty, and only the end of a later purge removes them from there.
func (v Volume) awaitsPurge(gap chunk.Range) bool {
	pending := v.Garbage != 0 || len(v.Dirty) > 0
	return pending && overlaps(v.dirtyRanges(), gap)
}

// anyReads reports whether a view reads from the layers in a gap. A view that sees the layer after the gap
// descends from the rollback that has left the gap. It can include the gap only through an earlier merge.
func anyReads(views []chunk.Lineage, gap chunk.Range) bool {
	return slices.ContainsFunc(views, func(view chunk.Lineage) bool { return !view.Sees(gap.To+1) && overlaps(view, gap) })
}

func overlaps(ranges []chunk.Range, with chunk.Range) bool {
	return slices.ContainsFunc(ranges, func(r chunk.Range) bool { return r.From <= with.To && with.From <= r.To })
}
