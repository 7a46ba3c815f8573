package chunk

import (
	"fmt"
	"iter"
)

// MaxStripes is the maximum Layout.Count.
const MaxStripes = 64

// Layout maps a volume's bytes to its chunks. The zero Layout concatenates the chunks. Any other
// stripes the bytes round-robin, Unit at a time, over a stripe set of Count chunks, and continues
// with the next set when that one is full.
type Layout struct {
	Unit  uint64 // stripe unit in bytes, a multiple of BlockSize that divides Size
	Count uint64 // chunks per stripe set, 1 to MaxStripes
}

// Validate returns an error if l is not a valid layout.
func (l Layout) Validate() error {
	switch {
	case l == Layout{}:
		return nil
	case l.Unit == 0 || l.Count == 0:
		return fmt.Errorf("stripe unit %d and stripe count %d: both must be 0 or both set", l.Unit, l.Count)
	case l.Unit%BlockSize != 0 || l.Unit > Size || Size%l.Unit != 0:
		return fmt.Errorf("stripe unit %d: must be a multiple of %d that divides %d", l.Unit, BlockSize, Size)
	case l.Count > MaxStripes:
		return fmt.Errorf("stripe count %d: must be 1 to %d", l.Count, MaxStripes)
	}
	return nil
}

// Locate maps a volume offset to a chunk index and an offset in that chunk. run is the number of
// bytes from off that are contiguous in the chunk.
func (l Layout) Locate(off uint64) (index uint32, in uint32, run uint32) {
	if l.Count <= 1 {
		in = uint32(off % Size)
		return uint32(off / Size), in, Size - in
	}
	stripe, within := off/l.Unit, off%l.Unit
	row, column := stripe/l.Count, stripe%l.Count
	rows := Size / l.Unit // stripes in one stripe set
	index = uint32(row/rows*l.Count + column)
	in = uint32(row%rows*l.Unit + within)
	return index, in, uint32(l.Unit - within)
}

// Extents is the inverse of Locate. It iterates over the volume offset and length of each contiguous piece
// of n bytes at offset in of a chunk.
func (l Layout) Extents(index, in, n uint32) iter.Seq2[uint64, uint64] {
	return func(yield func(off, n uint64) bool) {
		unit, row := uint64(Size), uint64(l.row())
		if l.Count > 1 {
			unit = l.Unit
		}
		for at, end := uint64(in), uint64(in)+uint64(n); at < end; {
			run := min(end-at, unit-at%unit)
			if !yield(l.Begin(index)+(at/unit*row+uint64(index)%row)*unit+at%unit, run) {
				return
			}
			at += run
		}
	}
}

// Chunks returns the number of chunks that a volume of size bytes can have, rounded up to whole
// stripe sets.
func (l Layout) Chunks(size uint64) uint32 {
	n := (size + Size - 1) / Size
	if l.Count > 1 {
		n = (n + l.Count - 1) / l.Count * l.Count
	}
	return uint32(n)
}

// Span returns the range of chunks [first, until) that covers the volume bytes [off, end), extended
// to whole stripe sets.
func (l Layout) Span(off, end uint64) (first, until uint32) {
	row := uint64(l.row())
	return uint32(off / Size / row * row), uint32((end + row*Size - 1) / Size / row * row)
}

// Begin returns the volume offset of the stripe set that contains the chunk at index.
func (l Layout) Begin(index uint32) uint64 { return uint64(index/l.row()*l.row()) * Size }

// row returns the number of chunks in a stripe set.
func (l Layout) row() uint32 { return max(uint32(l.Count), 1) }

// interleave adds the blocks of one chunk of a stripe set to a bitmap that covers the whole set in
// volume order. column is the chunk's position in the set.
func (l Layout) interleave(to []uint64, column uint32, blocks *BlockSet) {
	if l.Count <= 1 {
		copy(to, blocks[:])
		return
	}
	unit := int(l.Unit / BlockSize)
	for first, n := range runs(blocks[:]) {
		for b := first; b < first+n; {
			stripe, within := b/unit, b%unit
			long := min(unit-within, first+n-b)
			at := (stripe*int(l.Count)+int(column))*unit + within
			for i := at; i < at+long; i++ {
				to[i/64] |= 1 << (i % 64)
			}
			b += long
		}
	}
}
