package index

import (
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A Block is the location and checksum of a block that holds data.
type Block struct {
	Volume   chunk.VolumeID // of the layer that has it; 0 if the block is zeros
	Seq      chunk.Seq
	Location Location
	Sum      uint32
}

// isSame reports whether two blocks at one position are in the same layer, or are stored only once.
func (b Block) isSame(other Block) bool {
	if b.Volume == other.Volume && b.Seq == other.Seq {
		return true
	}

	return b.Location.isShareable() && b.Location == other.Location && b.Sum == other.Sum
}

// mask returns the bitmap of n blocks of a part, starting at first.
func mask(first, n int) uint64 { return (1<<n - 1) << first }

// Locate fills blocks with the blocks of a view, starting at block first of a chunk. It returns
// [ErrWouldBlock] unless it may wait for the disk or did not have to.
func (t *Table) Locate(view *chunk.View, index uint32, first int, blocks []Block, wait bool) error {
	for len(blocks) > 0 {
		in := first % chunk.PartBlocks
		some := blocks[:min(len(blocks), chunk.PartBlocks-in)]
		removals := t.removalsAt(index).Load()
		clear(some)
		err := t.resolve(view, index, first/chunk.PartBlocks, mask(in, len(some)), wait, func(volume chunk.VolumeID, e rawEntry, shown uint64) {
			e.each(shown, func(i int, at Location, sum uint32) { some[i-in] = Block{volume, e.seq, at, sum} })
		})
		if err != nil {
			return err
		}
		// Between two lookups, a flatten and a purge may have moved blocks from parent to clone.
		if view.Parent() == nil || t.removalsAt(index).Load() == removals {
			first, blocks = first+len(some), blocks[len(some):]
		}
	}
	return nil
}

// resolve calls fn, newest first, for each entry from which a view reads data among the wanted
// blocks of part i.
func (t *Table) resolve(view *chunk.View, index uint32, i int, wanted uint64, wait bool, fn func(volume chunk.VolumeID, e rawEntry, shown uint64)) error {
	for v := view; v != nil && wanted != 0; v = v.Parent() {
		ref := chunk.Ref{Volume: v.Volume(), Index: index}
		p, err := t.lookup(ref, i, wait)
		if err != nil {
			return err
		}
		floor, lost := p.newestLost(v.Lineage())
		for e := (rawEntry{}); wanted != 0 && p.next(&e) && e.seq >= floor; {
			if e.has()&wanted == 0 || !v.Lineage().Sees(e.seq) {
				continue
			}
			if shown := e.data & wanted; shown != 0 {
				fn(ref.Volume, e, shown)
			}
			wanted &^= e.has()
		}
		if lost && wanted != 0 {
			return &LostError{Ref: ref, Parts: 1 << i}
		}
	}
	return nil
}

// newestLost returns the newest layer in a lineage that has lost its entry. A view cannot tell
// what that entry hid, so it must not read older ones.
func (p *part) newestLost(lineage chunk.Lineage) (seq chunk.Seq, ok bool) {
	for _, lost := range p.lost {
		if lineage.Sees(lost) {
			seq, ok = lost, true
		}
	}
	return seq, ok
}

// visible calls fn for the layers of a chunk that a view sees.
func (t *Table) visible(view *chunk.View, index uint32, fn func(chunk.LayerID, layerParts)) error {
	for v := view; v != nil; v = v.Parent() {
		c, err := t.lock(chunk.Ref{Volume: v.Volume(), Index: index}, true)
		if err != nil {
			return err
		}
		for _, l := range c.layers {
			if v.Lineage().Sees(l.seq) {
				fn(chunk.LayerID{Ref: c.ref, Seq: l.seq}, l)
			}
		}
		t.unlock()
	}
	return nil
}

// HasData reports whether a view reads data anywhere in a byte range of a chunk.
func (t *Table) HasData(view *chunk.View, index, off, n uint32) (bool, error) {
	for {
		removals := t.removalsAt(index).Load()
		found, err := t.hasData(view, index, off, n)
		if err != nil || found {
			return found, err
		}
		// Between two lookups, a flatten and a purge may have moved blocks from parent to clone.
		if t.removalsAt(index).Load() == removals {
			return false, nil
		}
	}
}

func (t *Table) hasData(view *chunk.View, index, off, n uint32) (found bool, err error) {
	var present uint64
	err = t.visible(view, index, func(_ chunk.LayerID, l layerParts) { present |= l.parts })
	if err != nil || present == 0 {
		return false, err
	}
	for i, blocks := range PartsOf(off, n) {
		if present>>i&1 == 0 {
			continue
		}
		err := t.resolve(view, index, i, blocks, true, func(chunk.VolumeID, rawEntry, uint64) { found = true })
		if err != nil || found {
			return found, err
		}
	}
	return false, nil
}

// Diff returns the blocks among some parts of a chunk that view and base read from different
// layers and locations, if either reads data. With a nil base it returns the blocks that hold data. It reads only
// the parts of layers that exactly one of the views sees.
func (t *Table) Diff(view, base *chunk.View, index uint32, parts uint64) (differ chunk.BlockSet, err error) {
	for {
		removals, epoch := t.removalsAt(index).Load(), t.locationEpoch()
		differ, err = t.diff(view, base, index, parts)
		reused := base != nil && t.locationEpoch() != epoch // a location may have held two blocks
		if err != nil || t.removalsAt(index).Load() == removals && !reused {
			return differ, err
		}
	}
}

// locationEpoch returns a number that changes before a location is reused, on the drive or in the buffer.
func (t *Table) locationEpoch() uint64 { return t.data.Epoch() + t.settles.Load() }

func (t *Table) diff(view, base *chunk.View, index uint32, parts uint64) (differ chunk.BlockSet, err error) {
	only := make(map[chunk.LayerID]uint64)
	toggle := func(id chunk.LayerID, l layerParts) {
		if _, both := only[id]; both {
			delete(only, id)
		} else {
			only[id] = l.parts
		}
	}
	for _, v := range []*chunk.View{view, base} {
		if err := t.visible(v, index, toggle); err != nil {
			return differ, err
		}
	}
	var candidates uint64
	for _, some := range only {
		candidates |= some & parts
	}
	for i := range Each(candidates) {
		var (
			sources [chunk.PartBlocks]Block
			data    uint64
		)
		err := t.resolve(view, index, i, all, true, func(volume chunk.VolumeID, e rawEntry, shown uint64) {
			data |= shown
			if base != nil {
				e.each(shown, func(j int, at Location, sum uint32) { sources[j] = Block{volume, e.seq, at, sum} })
			}
		})
		if err != nil {
			return differ, err
		}
		differ[i] = data
		err = t.resolve(base, index, i, all, true, func(volume chunk.VolumeID, e rawEntry, shown uint64) {
			differ[i] |= shown
			e.each(shown&data, func(j int, at Location, sum uint32) {
				if sources[j].isSame(Block{volume, e.seq, at, sum}) {
					differ[i] &^= 1 << j
				}
			})
		})
		if err != nil {
			return differ, err
		}
	}
	return differ, nil
}

// PartsOf iterates over the parts that a byte range of a chunk touches, with the blocks in each.
func PartsOf(off, n uint32) func(yield func(part int, blocks uint64) bool) {
	return func(yield func(int, uint64) bool) {
		for first, end := int(off/chunk.BlockSize), int((off+n)/chunk.BlockSize); first < end; {
			in := first % chunk.PartBlocks
			blocks := mask(in, min(end-first, chunk.PartBlocks-in))
			if !yield(first/chunk.PartBlocks, blocks) {
				return
			}
			first += bits.OnesCount64(blocks)
		}
	}
}

// TouchedParts returns the bitmap of the parts that an operation's range touches.
func TouchedParts(op *chunk.Op) (parts uint64) {
	for i := range PartsOf(op.Off, op.Len) {
		parts |= 1 << i
	}
	return parts
}
