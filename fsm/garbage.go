package fsm

import (
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Garbage appears when a view of a volume is removed: a snapshot is deleted, or the head is rolled
// back or overwritten. Two views show the same blocks of a chunk unless the chunk has a layer that
// only one of them sees. So each removal records the sequence numbers in which the removed view
// differs from a remaining one, and a purge visits only the chunks that have such a layer.
//
// Invariant, from format 6 on: a chunk that holds garbage has a layer in Volume.Dirty or, while the
// volume erodes, at or above Volume.ErodedFrom. Garbage from an earlier format can be anywhere.

const (
	// maxDirty bounds Volume.Dirty. Older ranges are merged, which only selects more chunks.
	maxDirty = 16
	// maxSkipped bounds the deleted snapshots that the search for a successor passes over, per
	// index group. The head can always serve as the successor.
	maxSkipped = 16
)

// allLayers is the range that selects every chunk.
var allLayers = chunk.Range{From: 0, To: chunk.MaxSeq}

// DirtyRange selects chunks for a purge: those that have a layer in the range.
type DirtyRange struct {
	chunk.Range
	Index uint64 // log index of the command that recorded it
}

// addGarbage flags v for a purge of the chunks that have a layer in ranges. The caller stores v.
func (s *State) addGarbage(v *Volume, ranges ...chunk.Range) {
	if v.IsTarget() { // the end of the move purges all its layers
		return
	}
	s.addDirty(v, ranges...)
	v.Garbage = s.index
}

// addDirty includes ranges in the next purge of v, without requesting one.
func (s *State) addDirty(v *Volume, ranges ...chunk.Range) {
	if s.Format() < 6 {
		return
	}
	dirty := slices.Clone(v.Dirty)
	if v.Garbage != 0 && len(dirty) == 0 { // from an earlier format
		dirty = append(dirty, DirtyRange{allLayers, v.Garbage})
	}
	for _, r := range ranges {
		dirty = slices.DeleteFunc(dirty, func(d DirtyRange) bool { return r.From <= d.From && d.To <= r.To })
		dirty = append(dirty, DirtyRange{r, s.index})
	}
	for len(dirty) > maxDirty {
		dirty[1].Range = chunk.Range{From: min(dirty[0].From, dirty[1].From), To: max(dirty[0].To, dirty[1].To)}
		dirty = dirty[1:]
	}
	v.Dirty = dirty
}

// dirtyRanges returns the ranges that select the chunks for a purge of v.
func (v Volume) dirtyRanges() []chunk.Range {
	if len(v.Dirty) == 0 {
		return []chunk.Range{allLayers}
	}
	ranges := make([]chunk.Range, len(v.Dirty))
	for i, d := range v.Dirty {
		ranges[i] = d.Range
	}
	return ranges
}

// removeView flags the volume of snapshot n for purging, because n is no longer one of its views.
func (s *State) removeView(n Snapshot) {
	v := s.volume(n.Volume)
	s.addGarbage(&v, difference(n.Lineage, s.successor(v, n.Seq))...)
	put(s, v)
}

// successor returns the lineage of a remaining view of v that is younger than seq, normally the
// oldest one.
func (s *State) successor(v Volume, seq chunk.Seq) chunk.Lineage {
	best, lineage := v.Seq, v.Lineage.Freeze(v.Seq)
	for _, group := range []string{visible(v.ID), hidden(v.ID), made(v.ID)} {
		skipped := 0
		s.scan(bySeq, group, number(seq+1), func(key, id []byte) bool {
			if chunk.Seq(fromNumber(key)) >= best {
				return false
			}
			n := indexed[Snapshot](s, id)
			if s.purgeable(n) {
				skipped++
				return skipped < maxSkipped
			}
			best, lineage = n.Seq, n.Lineage
			return false
		})
	}
	return lineage
}

// difference returns the sequence numbers that exactly one of two frozen lineages contains.
func difference(a, b chunk.Lineage) (ranges []chunk.Range) {
	var edges []chunk.Seq // membership in one of the lineages changes at each
	for _, r := range slices.Concat(a, b) {
		edges = append(edges, r.From, r.To+1)
	}
	slices.Sort(edges)
	for i := 0; i < len(edges); i += 2 {
		if edges[i] < edges[i+1] {
			ranges = append(ranges, chunk.Range{From: edges[i], To: edges[i+1] - 1})
		}
	}
	return ranges
}
