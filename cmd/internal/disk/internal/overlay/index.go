package overlay

import (
	"iter"
	"math/bits"
	"slices"
	"sort"
)

// A State says where the content of a block is.
type State int

// The states of a block.
const (
	Unchanged State = iota // in the base
	Written                // in a local file
	Zeroed                 // nowhere, because it reads as zeros
)

const (
	groupBlocks = 64
	groupSize   = groupBlocks * BlockSize
	// regionSize bounds the length of a sorted list of zeroed ranges, and thus the cost of an insertion.
	regionSize = 1 << 30
)

// An index has the state of each block. It holds only the regions with changes, by their number.
// All its offsets are multiples of BlockSize.
type index map[int64]*region

type region struct {
	groups map[int64]*group // those with written blocks, by their number on the disk
	zeroed []span           // sorted, with gaps between them; a written block overrides them
}

type group struct {
	written   uint64 // a bit for each block
	checksums [groupBlocks]uint64
}

// position returns the number of a block within its group.
func position(off int64) int64 { return off % groupSize / BlockSize }

func (x index) ensureRegion(off int64) *region {
	r := x[off/regionSize]
	if r == nil {
		r = &region{groups: make(map[int64]*group)}
		x[off/regionSize] = r
	}
	return r
}

func (x index) setWritten(off int64, checksum uint64) {
	r := x.ensureRegion(off)
	g := r.groups[off/groupSize]
	if g == nil {
		g = new(group)
		r.groups[off/groupSize] = g
	}

	g.written |= 1 << position(off)
	g.checksums[position(off)] = checksum
}

// checksum returns that of a written block.
func (x index) checksum(off int64) uint64 {
	return x[off/regionSize].groups[off/groupSize].checksums[position(off)]
}

// forget undoes setWritten for a range whose blocks are all written.
func (x index) forget(s span) {
	for part := range s.split(groupSize) {
		groups, number := x[part.start/regionSize].groups, part.start/groupSize
		ones := uint64(1)<<(part.length()/BlockSize) - 1

		groups[number].written &^= ones << position(part.start)
		if groups[number].written == 0 {
			delete(groups, number)
		}
	}
}

// setZeroed marks a range that has no written block.
func (x index) setZeroed(s span) {
	for part := range s.split(regionSize) {
		r := x.ensureRegion(part.start)

		// The new range absorbs those that it overlaps or touches.
		first := sort.Search(len(r.zeroed), func(i int) bool { return r.zeroed[i].end >= part.start })
		after := sort.Search(len(r.zeroed), func(i int) bool { return r.zeroed[i].start > part.end })
		if first < after {
			part = span{min(part.start, r.zeroed[first].start), max(part.end, r.zeroed[after-1].end)}
		}
		r.zeroed = slices.Replace(r.zeroed, first, after, part)
	}
}

// spans divides a range wherever its state changes.
func (x index) spans(start, limit int64) iter.Seq2[span, State] {
	return func(yield func(span, State) bool) {
		for at := start; at < limit; {
			state, end := x.spanAt(at, limit)
			if !yield(span{at, end}, state) {
				return
			}
			at = end
		}
	}
}

// spanAt returns the state of a block, and the offset at which the state changes, at most limit.
func (x index) spanAt(off, limit int64) (State, int64) {
	state, end := x.lookUp(off)
	for end < limit {
		next, nextEnd := x.lookUp(end)
		if next != state {
			return state, end
		}
		end = nextEnd
	}
	return state, limit
}

// lookUp returns the state of a block, and a later offset before which the state does not change.
func (x index) lookUp(off int64) (state State, end int64) {
	r := x[off/regionSize]
	end = nextMultiple(off, regionSize)
	if r == nil {
		return Unchanged, end
	}

	if len(r.groups) > 0 {
		end = nextMultiple(off, groupSize)
	}
	if g := r.groups[off/groupSize]; g != nil {
		ahead := g.written >> position(off)
		if ahead&1 != 0 {
			return Written, off + int64(bits.TrailingZeros64(^ahead))*BlockSize
		}
		end = min(end, off+int64(bits.TrailingZeros64(ahead))*BlockSize)
	}

	next := sort.Search(len(r.zeroed), func(i int) bool { return r.zeroed[i].end > off })
	switch {
	case next == len(r.zeroed):
		return Unchanged, end
	case r.zeroed[next].start > off:
		return Unchanged, min(end, r.zeroed[next].start)
	}
	return Zeroed, min(end, r.zeroed[next].end)
}
