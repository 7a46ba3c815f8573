// Package space computes how much storage each view of a volume uses, alone and shared.
//
// A block is written at one sequence number and stays visible until a later one overwrites it. This
// lifetime, a [Life], does not depend on which snapshots exist. Chunkservers count blocks by
// lifetime ([Of]). Given these counts and the current views, [Lives.Shares] derives how much each
// view references and how much its deletion would free. Creating or deleting a snapshot changes no
// count, so the chunkservers need not be queried again.
//
// A rollback makes a volume's history branch: a block can be overwritten on one branch and stay
// visible on another. A [Turn] is such a branch point.
package space

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"maps"
	"math/bits"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Life is the lifetime of a group of blocks. They were written at From, and a view sees them
// overwritten if it sees any sequence number in Until.
type Life struct {
	From   chunk.Seq
	Until  string // ascending sequence numbers, 8 big-endian bytes each
	Owners uint32 // number of layers, in this and related volumes, that share the blocks' file; 0 means 1
	Rank   Rank
}

const seqLen = 8

func encodeSeq(seq chunk.Seq) string {
	return string(binary.BigEndian.AppendUint64(nil, uint64(seq)))
}

// Lives counts blocks by lifetime.
type Lives map[Life]uint64

// Turn is the branch point that a rollback creates: layer At continues from the state at After.
type Turn struct {
	At, After chunk.Seq
}

// Turns returns the branch points in the given lineages, in ascending order.
func Turns(views []chunk.Lineage) (turns []Turn) {
	for _, view := range views {
		for i := 1; i < len(view); i++ {
			turns = append(turns, Turn{view[i].From, view[i-1].To})
		}
	}
	slices.SortFunc(turns, func(a, b Turn) int { return cmp.Or(cmp.Compare(a.At, b.At), cmp.Compare(a.After, b.After)) })
	return slices.Compact(turns)
}

// Layer lists the blocks written to a chunk at one sequence number.
type Layer struct {
	Seq        chunk.Seq
	Data, Zero chunk.BlockSet // Zero hides the data of older layers
}

// A blockGroup is a set of blocks in one part that come from the same layer or have the same
// overwrites.
type blockGroup struct {
	blocks uint64
	layer  int
	until  string
}

// Of counts a chunk's blocks by lifetime. layers must hold all its layers in ascending order.
func Of(layers []Layer, turns []Turn) Lives {
	lives := make(Lives)
	lower, seqs := make([]int, len(layers)), make([]string, len(layers))
	for i, l := range layers {
		lower[i], seqs[i] = lowerOf(layers, i, turns), encodeSeq(l.Seq)
	}
	shown := make([][]blockGroup, len(layers)) // blocks visible at each layer, grouped by source layer
	ends := make([][]blockGroup, len(layers))  // each layer's own blocks, grouped by their overwrites
	for part := range chunk.Parts {
		for i := range layers {
			data, zero := layers[i].Data[part], layers[i].Zero[part]
			shown[i], ends[i] = nil, ends[i][:0]
			if lower[i] >= 0 {
				shown[i] = shown[lower[i]]
			}
			if data|zero == 0 {
				continue
			}
			var left []blockGroup
			for _, p := range shown[i] {
				if over := p.blocks & (data | zero); over != 0 {
					ends[p.layer] = end(ends[p.layer], over, seqs[i])
					p.blocks &^= over
				}
				if p.blocks != 0 {
					left = append(left, p)
				}
			}
			if data != 0 {
				left = append(left, blockGroup{blocks: data, layer: i})
				ends[i] = append(ends[i], blockGroup{blocks: data})
			}
			shown[i] = left
		}
		for i := range layers {
			for _, p := range ends[i] {
				lives[Life{From: layers[i].Seq, Until: p.until}] += uint64(bits.OnesCount64(p.blocks))
			}
		}
	}
	return lives
}

// lowerOf returns the index of the layer directly below layer i on its branch, or -1.
func lowerOf(layers []Layer, i int, turns []Turn) int {
	j := i - 1
	for at := layers[i].Seq; ; {
		n, found := slices.BinarySearchFunc(turns, at, func(t Turn, at chunk.Seq) int { return cmp.Compare(t.At, at) })
		if found {
			n++
		}
		var turn Turn // the latest branch point up to at
		if n > 0 {
			turn = turns[n-1]
		}
		if j >= 0 && layers[j].Seq >= turn.At {
			return j
		}
		if turn.After >= turn.At { // no branch point is left
			return -1
		}
		for at = turn.After; j >= 0 && layers[j].Seq > at; {
			j--
		}
	}
}

// end records that the blocks in over were overwritten at sequence number at. It splits groups that
// are only partly affected.
func end(groups []blockGroup, over uint64, at string) []blockGroup {
	for i := range groups {
		p := &groups[i]
		hit := p.blocks & over
		switch {
		case hit == 0:
		case hit == p.blocks:
			p.until += at
		default:
			p.blocks &^= hit
			groups = append(groups, blockGroup{blocks: hit, until: p.until + at})
		}
	}
	return groups
}

// Add adds n times the counts of other to l.
func (l Lives) Add(other Lives, n uint64) {
	for life, blocks := range other {
		l[life] += n * blocks
	}
}

// Blocks returns the total number of blocks, the number in files shared with other layers, and the
// volume's proportional part, in which shared blocks are divided among their owners. The parts of
// all volumes add up to the disk usage.
func (l Lives) Blocks() (all, shared, part uint64) {
	for life, n := range l {
		all += n
		if life.Owners > 1 {
			shared += n
		}
		part += life.part(n)
	}
	return all, shared, part
}

// Share is the usage of one view, in blocks. It excludes blocks read from a parent volume.
type Share struct {
	Shown uint64
	Alone uint64 // subset of Shown that nothing else references; deleting the view frees them
	First uint64 // subset of Shown that the first view also references
}

// span is a half-open range of views in sorted order.
type span struct{ from, to int }

func (s span) len() int       { return s.to - s.from }
func (s span) sum() int       { return s.len() * (s.from + s.to - 1) / 2 }
func (s span) has(i int) bool { return s.from <= i && i < s.to }

// Shares returns the usage of each view. views must hold all views of the volume.
func (l Lives) Shares(views []chunk.Lineage) []Share {
	views = mergeAlike(views)
	shares, order := make([]Share, len(views)), make([]int, len(views))
	for i := range order {
		order[i] = i
	}
	slices.SortFunc(order, func(a, b int) int { return compare(views[a], views[b]) })
	first := slices.Index(order, 0)
	spans := make(map[chunk.Seq]span) // the views that see each sequence number
	seeing := func(seq chunk.Seq) span {
		s, known := spans[seq]
		if !known {
			for s.from < len(order) && !views[order[s.from]].Sees(seq) {
				s.from++
			}
			for s.to = s.from; s.to < len(order) && views[order[s.to]].Sees(seq); s.to++ {
			}
			spans[seq] = s
		}
		return s
	}
	// Difference arrays: each element is the change from the previous view. Intermediate sums may
	// wrap around.
	shown, also := make([]uint64, len(order)+1), make([]uint64, len(order)+1)
	add := func(to []uint64, s span, n uint64) {
		to[s.from] += n
		to[s.to] -= n
	}
	for life, n := range l {
		from := seeing(life.From)
		count, sum, firstToo := from.len(), from.sum(), from.has(first)
		add(shown, from, n)
		for s := range life.overwritten(seeing) {
			count, sum, firstToo = count-s.len(), sum-s.sum(), firstToo && !s.has(first)
			add(shown, s, -n)
		}
		if firstToo {
			add(also, from, n)
			for s := range life.overwritten(seeing) {
				add(also, s, -n)
			}
		}
		if count == 1 && life.Owners <= 1 && 0 <= sum && sum < len(order) {
			shares[order[sum]].Alone += n // with a single view, the sum of positions is its position
		}
	}
	for i, view := range order {
		if i > 0 {
			shown[i] += shown[i-1]
			also[i] += also[i-1]
		}
		shares[view].Shown, shares[view].First = shown[i], also[i]
	}
	return shares
}

// overwritten iterates over the spans of views that see the blocks overwritten.
func (life Life) overwritten(seeing func(chunk.Seq) span) func(yield func(span) bool) {
	return func(yield func(span) bool) {
		for until := life.Until; len(until) >= seqLen; until = until[seqLen:] {
			if !yield(seeing(chunk.Seq(binary.BigEndian.Uint64([]byte(until[:seqLen]))))) {
				return
			}
		}
	}
}

// compare orders views lexicographically by the sequence numbers that they see. The views that see
// any one number are then adjacent.
func compare(a, b chunk.Lineage) int {
	for i := range min(len(a), len(b)) {
		switch {
		case a[i].From != b[i].From:
			return cmp.Compare(a[i].From, b[i].From)
		case a[i].To < b[i].To && i == len(a)-1, a[i].To > b[i].To && i < len(b)-1:
			return -1
		case a[i].To != b[i].To:
			return 1
		}
	}
	return cmp.Compare(len(a), len(b))
}

// Encode returns the canonical encoding of l. Each lifetime, in sorted order, is a series of
// varints: From, [Life.Sharing], the length of Until, the elements of Until, and the block count.
func (l Lives) Encode() (b []byte) {
	sorted := slices.SortedFunc(maps.Keys(l), func(a, b Life) int {
		return cmp.Or(cmp.Compare(a.From, b.From), cmp.Compare(a.Until, b.Until), cmp.Compare(a.Sharing(), b.Sharing()))
	})
	for _, life := range sorted {
		b = binary.AppendUvarint(b, uint64(life.From))
		b = binary.AppendUvarint(b, uint64(life.Sharing()))
		b = binary.AppendUvarint(b, uint64(len(life.Until)/seqLen))
		for until := []byte(life.Until); len(until) > 0; until = until[seqLen:] {
			b = binary.AppendUvarint(b, binary.BigEndian.Uint64(until))
		}
		b = binary.AppendUvarint(b, l[life])
	}
	return b
}

// Parse is the inverse of Encode.
func Parse(b []byte) (Lives, error) {
	lives := make(Lives)
	valid := true
	next := func() uint64 {
		v, n := binary.Uvarint(b)
		if n <= 0 {
			valid, b = false, nil
			return 0
		}
		b = b[n:]
		return v
	}
	for len(b) > 0 {
		life := Life{From: chunk.Seq(next())}
		life.SetSharing(uint32(next()))
		var until []byte
		for n := next(); n > 0 && valid; n-- {
			until = binary.BigEndian.AppendUint64(until, next())
		}
		life.Until = string(until)
		lives[life] += next()
		if !valid {
			return nil, fmt.Errorf("%w: truncated block lifetimes", chunk.ErrInvalid)
		}
	}
	return lives, nil
}
