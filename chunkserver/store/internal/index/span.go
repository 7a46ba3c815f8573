package index

import (
	"iter"
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// A Span is a set of blocks of an entry that are in one slot, spaced like their positions in the part. Most entries are
// one span, so a lookup per span costs a 64th of one per block.
type Span struct {
	Slot   slots.ID
	Blocks uint64 // bitmap of the blocks, by their position in the part
	shift  int    // the position in the slot minus that in the part
}

// InSlot returns the blocks of s by their position in the slot.
func (s Span) InSlot() uint64 { return bits.RotateLeft64(s.Blocks, s.shift) }

// Among returns the blocks of s that are among some blocks of its slot.
func (s Span) Among(inSlot uint64) uint64 { return s.Blocks & bits.RotateLeft64(inSlot, -s.shift) }

// Spans iterates, in order, over the blocks of e that are in the data space.
func (e *Entry) Spans() iter.Seq[Span] {
	return func(yield func(Span) bool) {
		for left := e.Data; left != 0; {
			first := bits.TrailingZeros64(left)
			a, stored := e.Locations[first].Addr()
			if !stored {
				left &= left - 1
				continue
			}

			s := Span{Slot: a.Slot(), shift: int(a%chunk.PartBlocks) - first}
			base := Location(a) - Location(first)
			for ; left != 0; left &= left - 1 {
				j := bits.TrailingZeros64(left)
				if inSlot := j+s.shift < chunk.PartBlocks; !inSlot || e.Locations[j] != base+Location(j) {
					break
				}
				s.Blocks |= 1 << j
			}
			if !yield(s) {
				return
			}
		}
	}
}
