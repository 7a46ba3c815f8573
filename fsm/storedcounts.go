package fsm

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"iter"
	"maps"
	"math/bits"
	"slices"
)

// Before format 18, the bucket counts lets older versions find the entry at an offset without scanning the entries
// before it. This version only maintains it (see storedindex.go).
//
// A ranked index works like a deterministic skip list with counts. Some keys of a group are fences, and a fence
// of one level is also a fence of all lower levels. A span starts at a fence, or at the start of the group, and
// ends before the next fence of its level. The top level has one span, the entire group.
//
//	counts: u8 level | u8 index | group | first key -> u64 number of entries, if not 0
//
// The first span of a group has an empty first key. A hash of the key determines whether it is a
// fence, so the counts do not depend on the order of insertions and deletions, and Check can
// recompute them.
const (
	fenceLevels  = 3
	fenceSpacing = 5 // log2 of the average number of spans in a span of the next level
	wholeGroup   = fenceLevels + 1
)

// ranked marks the indexes that have spans. The others count only entire groups.
var ranked = [256]bool{
	byName: true, byPossession: true, bySeq: true, byOwner: true, byVolume: true, byNumber: true, byUser: true, byDestination: true, byReserved: true,
	bySchedule: true, byGroup: true, byLabel: true, byStage: true, byShare: true,
	byPostponed: true, byOwnClone: true, bySourceStage: true,
}

// isRanked reports whether the state's format keeps the spans of an index.
func (s *State) isRanked(i index) bool { return ranked[i] || i == byParent && s.Format() >= 11 }

// fence returns the highest level on which the entry's key is a fence, or 0.
func (s *State) fence(e indexEntry) int {
	if !s.isRanked(e.index) {
		return 0
	}
	hash := sha256.Sum256([]byte(e.key)) // uniform for any distribution of keys
	return min(bits.TrailingZeros64(binary.BigEndian.Uint64(hash[:]))/fenceSpacing, fenceLevels)
}

// lowest returns the lowest level on which the entry's index keeps counts.
func (s *State) lowest(e indexEntry) int {
	if s.isRanked(e.index) {
		return 1
	}
	return wholeGroup
}

// span returns the key, in the counts bucket, of the span of a level that starts at first.
func span(level int, i index, group, first string) []byte {
	key := append(make([]byte, 0, 2+len(group)+len(first)), byte(level), byte(i))
	return append(append(key, group...), first...)
}

// spanned returns the number of entries in a span.
func (s *State) spanned(span []byte) int {
	data := s.bucket(bucketCounts).Get(span)
	if data == nil {
		return 0
	}
	return int(fromNumber(data))
}

// add adds n entries to a span.
func (s *State) add(span []byte, n int) {
	counts := s.bucket(bucketCounts)
	n += s.spanned(span)
	if n == 0 {
		must(counts.Delete(span))
		return
	}
	must(counts.Put(span, []byte(number(uint64(n)))))
}

// countIn updates the counts after e was added to the index.
func (s *State) countIn(e indexEntry) {
	fence := s.fence(e)
	var around []byte
	for level := s.lowest(e); level <= wholeGroup; level++ {
		around = s.enclosingSpan(level, e, around)
		n := 1
		if level <= fence { // e splits the span
			behind := s.countToFence(level, e)
			s.add(span(level, e.index, e.group, e.key), behind)
			n -= behind
		}
		s.add(around, n)
	}
}

// countOut updates the counts after e was removed from the index.
func (s *State) countOut(e indexEntry) {
	fence := s.fence(e)
	var around []byte
	for level := s.lowest(e); level <= wholeGroup; level++ {
		n := -1
		if level <= fence { // merge e's span into the previous one
			own := span(level, e.index, e.group, e.key)
			behind := s.spanned(own)
			s.add(own, -behind)
			n += behind
		}
		around = s.enclosingSpan(level, e, around)
		s.add(around, n)
	}
}

// A spanCount is the number of entries in a span.
type spanCount struct {
	span    string
	entries int
}

// countAll computes the counts of all spans from scratch. index must contain complete groups, keyed
// by fullKey.
func (s *State) countAll(index map[string]indexEntry) map[string]int {
	sorted := func(yield func(indexEntry) bool) {
		for _, k := range slices.Sorted(maps.Keys(index)) {
			if !yield(index[k]) {
				return
			}
		}
	}

	counts := map[string]int{}
	for _, count := range s.countSorted(sorted) {
		counts[count.span] = count.entries
	}
	return counts
}

// countSorted is countAll for entries in the order of their full keys. It returns the spans in the order of their keys.
func (s *State) countSorted(entries iter.Seq[indexEntry]) []spanCount {
	var levels [wholeGroup + 1][]spanCount
	var previous indexEntry
	for e := range entries {
		beginsGroup := e.index != previous.index || e.group != previous.group
		previous = e

		fence := s.fence(e)
		for level := s.lowest(e); level <= wholeGroup; level++ {
			switch spans := levels[level]; {
			case level <= fence:
				levels[level] = append(spans, spanCount{string(span(level, e.index, e.group, e.key)), 1})
			case beginsGroup:
				levels[level] = append(spans, spanCount{string(span(level, e.index, e.group, "")), 1})
			default:
				spans[len(spans)-1].entries++
			}
		}
	}
	return slices.Concat(levels[:]...)
}

// exactSpansFormat is the first format in which the counts of all spans are right. Before, many deletions in one
// transaction could make enclosingSpan return the wrong span. The counts of entire groups were not affected.
const exactSpansFormat = 11

// recountSpans corrects the counts of the spans from the index.
func (s *State) recountSpans() {
	entries, stored := map[string]indexEntry{}, map[string]int{}
	must(s.bucket(bucketCounts).forEach(func(span, n []byte) error {
		level, i, group := span[0], index(span[1]), string(span[2:])
		if level != wholeGroup {
			stored[string(span)] = int(fromNumber(n))
		} else if s.isRanked(i) {
			for key := range s.storedEntries(i, group) {
				e := indexEntry{index: i, group: group, key: string(key)}
				entries[string(e.fullKey())] = e
			}
		}
		return nil
	}))

	missing := s.countAll(entries)
	for span, n := range stored {
		missing[span] -= n
	}
	maps.DeleteFunc(missing, func(span string, n int) bool { return n == 0 || span[0] == wholeGroup })
	for _, span := range slices.Sorted(maps.Keys(missing)) {
		s.add([]byte(span), missing[span])
	}
}

// enclosingSpan returns the span of a level that contains e, ignoring a span that starts at e. below is the result for
// the next lower level, or nil.
func (s *State) enclosingSpan(level int, e indexEntry, below []byte) []byte {
	own := span(level, e.index, e.group, e.key)
	whole := own[:len(own)-len(e.key)]

	// If no fence of the lower level precedes e, then none of this level does. Older formats search
	// anyway, because their logs must replay with the same miscounts.
	noFenceBefore := len(below) == len(whole) && s.Format() >= exactSpansFormat
	if level == wholeGroup || noFenceBefore {
		return whole
	}
	if before := s.bucket(bucketCounts).before(own); bytes.HasPrefix(before, whole) {
		return slices.Clone(before)
	}
	return whole
}

// countToFence returns the number of entries from e up to the next fence of a level. e is about to
// become a fence of that level.
func (s *State) countToFence(level int, e indexEntry) (n int) {
	var end []byte
	s.spans(level, e.index, e.group, e.key, func(first []byte, _ int) bool {
		end = first
		return false
	})
	s.spans(level-1, e.index, e.group, e.key, func(first []byte, entries int) bool {
		if end != nil && bytes.Compare(first, end) >= 0 {
			return false
		}
		n += entries
		return true
	})
	return n
}

// spans calls fn, in order, for the spans of a level that start at or after from, until fn returns
// false. On level 0 each entry is a span.
func (s *State) spans(level int, i index, group, from string, fn func(first []byte, n int) bool) {
	bucket, prefix := s.bucket(bucketCounts), span(level, i, group, "")
	if level == 0 {
		bucket, prefix = s.bucket(bucketIndex), prefix[1:]
	}
	c := bucket.cursor()
	for k, v := c.Seek(append(prefix, from...)); bytes.HasPrefix(k, prefix); k, v = c.Next() {
		n := 1
		if level > 0 {
			n = int(fromNumber(v))
		}
		if !fn(k[len(prefix):], n) {
			return
		}
	}
}
