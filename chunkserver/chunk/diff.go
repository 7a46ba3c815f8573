package chunk

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"iter"
	"math/bits"
	"slices"
)

// BlockSet is a bitmap of a chunk's blocks, with one word per part.
type BlockSet [Parts]uint64

// Diff lists the blocks in chunks [From, Next) that differ between a view and a base view. Without
// a base, it lists the blocks that hold data.
//
// A Diff is conservative: listed blocks may be equal, but unlisted blocks always are.
type Diff struct {
	From, Next uint32
	chunks     []diffChunk // in ascending order; chunks without differences are omitted
	words      []uint64    // the bitmaps of chunks
}

// diffChunk locates one chunk's bitmaps in Diff.words: one for the parts that differ entirely, one
// for the parts that differ partly, and then a block bitmap for each of the latter.
type diffChunk struct{ index, at uint32 }

// Add appends a chunk's blocks and extends d to cover that chunk. Indices must ascend.
func (d *Diff) Add(index uint32, blocks *BlockSet) {
	d.Next = index + 1
	var whole, some uint64
	for i, word := range blocks {
		switch word {
		case 0:
		case ^uint64(0):
			whole |= 1 << i
		default:
			some |= 1 << i
		}
	}
	if whole|some == 0 {
		return
	}
	d.chunks = append(d.chunks, diffChunk{index, uint32(len(d.words))})
	d.words = append(d.words, whole, some)
	for m := some; m != 0; m &= m - 1 {
		d.words = append(d.words, blocks[bits.TrailingZeros64(m)])
	}
}

// wordsOf returns the bitmaps of c.
func (d *Diff) wordsOf(c diffChunk) []uint64 {
	return d.words[c.at:][:2+bits.OnesCount64(d.words[c.at+1])]
}

// blocksOf expands the bitmaps of c.
func (d *Diff) blocksOf(c diffChunk) (blocks BlockSet) {
	words := d.wordsOf(c)
	for m := words[0]; m != 0; m &= m - 1 {
		blocks[bits.TrailingZeros64(m)] = ^uint64(0)
	}
	for i, m := 2, words[1]; m != 0; i, m = i+1, m&(m-1) {
		blocks[bits.TrailingZeros64(m)] = words[i]
	}
	return blocks
}

// find returns the position in d.chunks of the first chunk at or after index.
func (d *Diff) find(index uint32) int {
	i, _ := slices.BinarySearchFunc(d.chunks, index, func(c diffChunk, index uint32) int { return cmp.Compare(c.index, index) })
	return i
}

// Chunks iterates in ascending order over the chunks that differ, with their blocks.
func (d *Diff) Chunks() iter.Seq2[uint32, BlockSet] {
	return func(yield func(uint32, BlockSet) bool) {
		for _, c := range d.chunks {
			if !yield(c.index, d.blocksOf(c)) {
				return
			}
		}
	}
}

// Has reports whether a chunk within d's range has any differing block.
func (d *Diff) Has(index uint32) bool {
	i := d.find(index)
	return i < len(d.chunks) && d.chunks[i].index == index
}

// JoinDiffs merges diffs that start at the same chunk and list disjoint chunks. The result ends
// where the shortest one ends.
func JoinDiffs(diffs []Diff) Diff {
	if len(diffs) == 0 {
		return Diff{}
	}
	type source struct {
		diff  *Diff
		chunk diffChunk
	}
	all := Diff{From: diffs[0].From, Next: diffs[0].Next}
	var sources []source
	for i := range diffs {
		all.Next = min(all.Next, diffs[i].Next)
		for _, c := range diffs[i].chunks {
			sources = append(sources, source{&diffs[i], c})
		}
	}
	slices.SortFunc(sources, func(a, b source) int { return cmp.Compare(a.chunk.index, b.chunk.index) })
	for _, s := range sources {
		if s.chunk.index >= all.Next {
			break
		}
		all.chunks = append(all.chunks, diffChunk{s.chunk.index, uint32(len(all.words))})
		all.words = append(all.words, s.diff.wordsOf(s.chunk)...)
	}
	return all
}

const (
	diffFixed      = 8  // bytes of an encoded Diff's header
	diffChunkFixed = 20 // bytes of each chunk's header
)

// EncodedLen returns the length of the encoding of d.
func (d *Diff) EncodedLen() int { return diffFixed + 4*len(d.chunks) + 8*len(d.words) }

// Append appends the encoding of d to b. The format is little-endian:
//
//	0 u32 from
//	4 u32 next
//	  for each chunk:
//	   0 u32 index
//	   4 u64 bitmap of the parts that differ entirely
//	  12 u64 bitmap of the parts that differ partly
//	  20 u64 block bitmap of each such part
func (d *Diff) Append(b []byte) []byte {
	le := binary.LittleEndian
	b = le.AppendUint32(le.AppendUint32(b, d.From), d.Next)
	for _, c := range d.chunks {
		b = le.AppendUint32(b, c.index)
		for _, word := range d.wordsOf(c) {
			b = le.AppendUint64(b, word)
		}
	}
	return b
}

// ParseDiff decodes a Diff that occupies all of b.
func ParseDiff(b []byte) (Diff, error) {
	le := binary.LittleEndian
	if len(b) < diffFixed {
		return Diff{}, fmt.Errorf("%w: diff of %d bytes", ErrInvalid, len(b))
	}
	d := Diff{From: le.Uint32(b), Next: le.Uint32(b[4:])}
	if d.Next < d.From {
		return Diff{}, fmt.Errorf("%w: diff from chunk %d to %d", ErrInvalid, d.From, d.Next)
	}
	least := d.From
	for b = b[diffFixed:]; len(b) > 0; {
		if len(b) < diffChunkFixed {
			return Diff{}, fmt.Errorf("%w: truncated diff", ErrInvalid)
		}
		index, whole, some := le.Uint32(b), le.Uint64(b[4:]), le.Uint64(b[12:])
		b = b[diffChunkFixed:]
		n := bits.OnesCount64(some)
		if index < least || index >= d.Next || whole&some != 0 || whole|some == 0 || len(b) < 8*n {
			return Diff{}, fmt.Errorf("%w: diff from chunk %d to %d with chunk %d, parts %x and %x", ErrInvalid, d.From, d.Next, index, whole, some)
		}
		d.chunks = append(d.chunks, diffChunk{index, uint32(len(d.words))})
		d.words = append(d.words, whole, some)
		for range n {
			d.words = append(d.words, le.Uint64(b))
			b = b[8:]
		}
		least = index + 1
	}
	return d, nil
}

// Reach returns the byte range of the volume that d covers completely.
func (d *Diff) Reach(l Layout) (from, to uint64) {
	return l.Begin(d.From + l.row() - 1), l.Begin(d.Next)
}

// Ranges iterates in ascending order over the differing byte ranges at or after off, as offset and
// length. Ranges neither overlap nor touch. off must be within [Diff.Reach].
func (d *Diff) Ranges(l Layout, off uint64) iter.Seq2[uint64, uint64] {
	return func(yield func(uint64, uint64) bool) {
		row := l.row()
		first, end := uint64(0), uint64(0) // the pending range, which the next one may extend
		add := func(from, n uint64) bool {
			from, to := max(from, off), from+n
			switch {
			case from >= to:
				return true
			case from == end && end > 0:
				end = to
				return true
			case end > first && !yield(first, end-first):
				return false
			}
			first, end = from, to
			return true
		}
		blocks := make([]uint64, int(row)*Parts) // one stripe set, in volume order
		for i := d.find(uint32(off/Size) / row * row); i < len(d.chunks); {
			begin := d.chunks[i].index / row * row
			clear(blocks)
			for ; i < len(d.chunks) && d.chunks[i].index < begin+row; i++ {
				set := d.blocksOf(d.chunks[i])
				l.interleave(blocks, d.chunks[i].index-begin, &set)
			}
			for at, n := range runs(blocks) {
				if !add(uint64(begin)*Size+uint64(at)*BlockSize, uint64(n)*BlockSize) {
					return
				}
			}
		}
		if end > first {
			yield(first, end-first)
		}
	}
}

// runs iterates over the runs of set bits, as start and length.
func runs(words []uint64) iter.Seq2[int, int] {
	return func(yield func(int, int) bool) {
		first, n := 0, 0
		for i, word := range words {
			for at := 0; at < 64; {
				rest := word >> at
				if rest == 0 {
					break
				}
				at += bits.TrailingZeros64(rest)
				long := bits.TrailingZeros64(^(word >> at)) // 64 only if at is 0
				if n > 0 && first+n == i*64+at {
					n += long
				} else {
					if n > 0 && !yield(first, n) {
						return
					}
					first, n = i*64+at, long
				}
				at += long
			}
		}
		if n > 0 {
			yield(first, n)
		}
	}
}
