// Package layer holds the metadata of a store's layers, and locates the blocks of a view. It never
// reads or writes block data.
//
// It implements the formats before 7. The store only reads them, with [Table.Restore], [Table.Volumes],
// [Table.Chunks], [Table.Export] and [Table.Sole]. The other methods of Table are deprecated.
//
// A layer is the set of blocks written to a chunk at one sequence number. Each block of a layer is
// absent, holds data, or is zero, which hides older layers. A [chunk.View] reads each block from
// the newest layer in its lineage that has it, or else from its parent, or else as zeros. A
// snapshot therefore costs nothing here, and the first write after one goes to a new layer without
// copying anything.
//
// The source layer of each block is resolved once per view and chunk, and updated as layers change,
// so read cost does not depend on depth.
//
// Deletion works by reachability instead of reference counts: a purge lists the remaining views,
// and frees every block that none of them can read.
//
// Invariants:
//
//   - A change stays in memory until the database has it ([Table.Saved]), so lookups check memory
//     first.
//   - The database holds all parts of a layer as of one moment. Their digest is saved with them and
//     verified on load.
//   - Stored checksums are mixed with the block's address (mix). Callers see only plain checksums.
//   - A block that a layer stops referencing is recorded as needless, saved together with the
//     metadata that drops it, and only then freed (unreferenced.go).
package layer

import (
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	layerdigest "github.com/localsnap/localsnap/chunkserver/store/internal/digest"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// mix is what the checksum of a block is combined with, by xor, before it is
// stored, so that the content of another block, layer or chunk, written or read
// by mistake, does not pass. It is part of the format.
func mix(id chunk.LayerID, block int) uint32 { return layerdigest.Mix(id, block) }

// A part says of 64 blocks of a layer which of them hold data, with what
// checksum, and which are zeros that hide what lies below. The others are
// absent: what lies below shows.
type part struct {
	data, zero uint64                   // Invariant: no bit is in both
	apart      uint64                   // Invariant: those in data that lie in slot, and not in the layer's file
	sums       [chunk.PartBlocks]uint32 // Invariant: 0 for blocks that are zeros
	slot       slots.ID                 // Invariant: 0 if apart is
	changed    chunk.LSN                // Invariant: no later operation has changed it
}

func (p *part) has() uint64 { return p.data | p.zero }

// home returns the blocks that lie in the layer's file.
func (p *part) home() uint64 { return p.data &^ p.apart }

// A layer is the metadata of what was written to a chunk at one sequence
// number. The shard's mu guards it.
type layer struct {
	id    chunk.LayerID
	apart uint64             // Invariant: the parts that name a slot
	parts [chunk.Parts]*part // nil if all blocks are absent
	kept  uint64             // Invariant: the parts that are not nil
	dirty uint64             // parts that differ from the database
	lent  uint64             // parts that an Unsaved refers to: replaced instead of changed
	sum   digest             // Invariant: of all blocks that are there
	last  Stamp              // of the last change; never of an earlier one than it was
	fresh uint64             // parts that have been changed and not stamped
	left  []slots.ID         // named by no part any more, which the table has yet to count
	size  int64              // as counted in shard.bytes
}

// each calls fn for the parts that are there.
func (l *layer) each(fn func(i int, p *part)) {
	for m := l.kept; m != 0; m &= m - 1 {
		i := bits.TrailingZeros64(m)
		fn(i, l.parts[i])
	}
}

// state tells about one block.
func (l *layer) state(block int) (data, zero bool, sum uint32) {
	p := l.parts[block/chunk.PartBlocks]
	if p == nil {
		return false, false, 0
	}
	bit := uint64(1) << (block % chunk.PartBlocks)
	return p.data&bit != 0, p.zero&bit != 0, p.sums[block%chunk.PartBlocks]
}

func (l *layer) empty() bool { return l.kept == 0 }

// blocks counts the blocks that hold data.
func (l *layer) blocks() int {
	n := 0
	l.each(func(_ int, p *part) { n += bits.OnesCount64(p.data) })
	return n
}

// put makes p, or nil, part i.
func (l *layer) put(i int, p *part) {
	l.parts[i] = p
	l.kept &^= 1 << i
	l.apart &^= 1 << i
	if p != nil {
		l.kept |= 1 << i
		if p.slot != 0 {
			l.apart |= 1 << i
		}
	}
}

// leave notes that blocks of part i, which is there to be changed, lie in its slot no more.
func (l *layer) leave(i int, blocks uint64) {
	p := l.parts[i]
	if p.apart &^= blocks; p.slot != 0 && p.apart == 0 {
		l.left = append(l.left, p.slot)
		p.slot = 0
		l.apart &^= 1 << i
	}
}

// restore makes p, as it was saved, part i, which there is none of.
func (l *layer) restore(i int, p *part) {
	l.put(i, p)
	l.sum.toggle(p.digest(i, p.has()))
}

// change returns part i, to be changed.
func (l *layer) change(i int) *part {
	if p := l.parts[i]; p == nil {
		l.put(i, new(part))
	} else if l.lent&(1<<i) != 0 {
		own := *p
		l.put(i, &own)
	}
	l.lent &^= 1 << i
	l.dirty |= 1 << i
	l.fresh |= 1 << i
	return l.parts[i]
}

func (l *layer) setData(block int, sum uint32) {
	i, bit := block/chunk.PartBlocks, uint64(1)<<(block%chunk.PartBlocks)
	p := l.change(i)
	l.sum.toggle(p.digest(i, bit))
	p.data |= bit
	p.zero &^= bit
	p.sums[block%chunk.PartBlocks] = sum
	l.leave(i, bit)
	l.sum.toggle(p.digest(i, bit))
}

func (l *layer) setZero(block int) {
	i, bit := block/chunk.PartBlocks, uint64(1)<<(block%chunk.PartBlocks)
	p := l.change(i)
	l.sum.toggle(p.digest(i, bit))
	p.zero |= bit
	p.data &^= bit
	p.sums[block%chunk.PartBlocks] = 0
	l.leave(i, bit)
	l.sum.toggle(p.digest(i, bit))
}

// stamped notes what has changed the layer.
func (l *layer) stamped(by Stamp) {
	l.last = Stamp{by.Copyset, max(l.last.LSN, by.LSN)}
	for m := l.fresh & l.kept; m != 0; m &= m - 1 {
		p := l.parts[bits.TrailingZeros64(m)]
		p.changed = max(p.changed, by.LSN)
	}
	l.fresh = 0
}

// setAbsent makes one block absent.
func (l *layer) setAbsent(block int) {
	i, bit := block/chunk.PartBlocks, uint64(1)<<(block%chunk.PartBlocks)
	if old := l.parts[i]; old == nil || old.has()&bit == 0 {
		return
	}
	p := l.change(i)
	l.sum.toggle(p.digest(i, bit))
	p.data &^= bit
	p.zero &^= bit
	p.sums[block%chunk.PartBlocks] = 0
	l.leave(i, bit)
	if p.has() == 0 {
		l.put(i, nil)
	}
}

// keepOnly makes all other blocks absent, and reports whether there were any.
func (l *layer) keepOnly(keep *Set) bool {
	left, gone := 0, 0
	l.each(func(i int, p *part) {
		n := bits.OnesCount64(p.has() & keep[i])
		left, gone = left+n, gone+bits.OnesCount64(p.has())-n
	})
	afresh := left < gone // the sum is computed from the fewer
	l.each(func(i int, p *part) {
		out := p.has() &^ keep[i]
		if out == 0 {
			return
		}
		if !afresh {
			l.sum.toggle(p.digest(i, out))
		}
		if out == p.has() {
			if p.slot != 0 {
				l.left = append(l.left, p.slot)
			}
			l.put(i, nil)
			l.dirty |= 1 << i
			return
		}
		p = l.change(i)
		p.data &^= out
		p.zero &^= out
		l.leave(i, out)
	})
	if afresh {
		l.sum = l.summed()
	}
	return gone > 0
}
