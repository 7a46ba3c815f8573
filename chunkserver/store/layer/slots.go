package layer

import (
	"encoding/binary"
	"errors"
	"math"
	"math/bits"
	"slices"
	"sync"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// Blocks of a part lie in its layer's file, or in a slot that the part names: those that
// were written there together and not since. As a slot is never changed, parts of several
// layers may name the same one, and a block that is written again lies in the file. So where
// blocks lie follows from what was done to them, also when a journal is replayed.

// named counts the parts that name each slot.
type named struct {
	mu      sync.Mutex // after the mu of a shard
	groups  map[uint32]*group
	changed map[uint32]struct{} // Invariant: groups that differ from the database
	left    []slots.ID          // Invariant: of those that nothing names, which have been since the last Unsaved
	parted  bool                // a slot that several parts named has only one since then
}

// group holds the reference counts of consecutive slots.
type group [1024]uint16

func newNamed() named {
	return named{groups: make(map[uint32]*group), changed: make(map[uint32]struct{})}
}

// count returns the count of a slot, to be changed. mu must be held.
func (n *named) count(id slots.ID) *uint16 {
	number := uint32(id) / uint32(len(group{}))
	g := n.groups[number]
	if g == nil {
		g = new(group)
		n.groups[number] = g
	}
	n.changed[number] = struct{}{}
	return &g[int(id)%len(g)]
}

// add notes that one more part names a slot. It reports false if there can't be more.
func (n *named) add(id slots.ID) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	count := n.count(id)
	if *count == math.MaxUint16 {
		return false
	}
	*count++
	return true
}

// remove notes that parts name slots no more.
func (n *named) remove(ids []slots.ID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, id := range ids {
		count := n.count(id)
		*count--
		switch *count {
		case 0:
			n.left = append(n.left, id)
		case 1:
			n.parted = true
		}
	}
}

// unsaved returns what has changed since the last time.
func (n *named) unsaved() (changed map[uint32]group, left []slots.ID, parted bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	changed = make(map[uint32]group, len(n.changed))
	for number := range n.changed {
		changed[number] = *n.groups[number]
	}
	left, n.left = n.left, nil
	parted, n.parted = n.parted, false
	clear(n.changed)
	return changed, left, parted
}

func saveNamed(tx *bbolt.Tx, changed map[uint32]group) error {
	if len(changed) == 0 {
		return nil
	}
	bucket, err := tx.CreateBucketIfNotExists(bucketSlots)
	if err != nil {
		return err
	}
	for number, g := range changed {
		var b []byte
		if g != (group{}) {
			b = make([]byte, 0, 2*len(g))
			for _, count := range g {
				b = binary.LittleEndian.AppendUint16(b, count)
			}
		}
		if err := put(bucket, binary.BigEndian.AppendUint32(nil, number), b); err != nil {
			return err
		}
	}
	return nil
}

// restore takes in what is saved.
func (n *named) restore(tx *bbolt.Tx) error {
	bucket := tx.Bucket(bucketSlots)
	if bucket == nil {
		return nil
	}
	return bucket.ForEach(func(k, v []byte) error {
		g := new(group)
		if len(k) != 4 || len(v) != 2*len(g) {
			return damaged(tx, bucketSlots)
		}
		for i := range g {
			g[i] = binary.LittleEndian.Uint16(v[2*i:])
		}
		n.groups[binary.BigEndian.Uint32(k)] = g
		return nil
	})
}

// Unnamed returns a function that reports whether a slot is unreferenced, and the slots that lost
// their last reference since the last Unsaved.
func (t *Table) Unnamed() (is func(slots.ID) bool, left []slots.ID) {
	n := &t.named
	n.mu.Lock()
	defer n.mu.Unlock()
	return func(id slots.ID) bool {
		g := n.groups[uint32(id)/uint32(len(group{}))]
		return g == nil || g[int(id)%len(g)] == 0
	}, slices.Clone(n.left)
}

// Sole reports whether only one part names a slot.
func (t *Table) Sole(id slots.ID) bool { return t.named.references(id) == 1 }

// references returns the number of parts that reference a slot.
func (n *named) references(id slots.ID) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	if g := n.groups[uint32(id)/uint32(len(group{}))]; g != nil {
		return int(g[int(id)%len(g)])
	}
	return 0
}

// LastSlot returns the highest slot that a part references, or 0 if there is none.
func (t *Table) LastSlot() (last slots.ID) {
	n := &t.named
	n.mu.Lock()
	defer n.mu.Unlock()
	for number, g := range n.groups {
		for i, count := range g {
			if count > 0 {
				last = max(last, slots.ID(int(number)*len(g)+i))
			}
		}
	}
	return last
}

// Contested reports whether a block is stored in a slot from which another part may expect
// different content. Parts that share a slot by flattening agree on it, and have the same chunk
// index and part number. Any other reference means that the slot was allocated twice, as
// version 0.2.0 did after the slot file was truncated. The caller must keep chunks with that
// index from changing.
func (t *Table) Contested(id chunk.LayerID, block int) (bool, error) {
	i, in := block/chunk.PartBlocks, block%chunk.PartBlocks
	own, err := t.Part(id, i)
	if err != nil || own.Apart>>in&1 == 0 {
		return false, err
	}
	unexplained := t.named.references(own.Slot)
	if unexplained <= 1 {
		return false, nil
	}
	volumes, err := t.possibleVolumes()
	if err != nil {
		return false, err
	}
	for _, volume := range volumes {
		err := t.look(chunk.Ref{Volume: volume, Index: id.Ref.Index}, func(c *column) {
			for _, l := range c.layers {
				p := l.parts[i]
				if p != nil && p.slot == own.Slot && (p.apart>>in&1 == 0 || p.sums[in]^mix(l.id, block) == own.Sums[in]) {
					unexplained--
				}
			}
		})
		if err != nil && !errors.Is(err, chunk.ErrDamaged) { // an unreadable chunk explains nothing
			return false, err
		}
	}
	return unexplained > 0, nil
}

// Relocate records that a block has moved from its slot to the layer's file. The layer's
// content is unchanged, so the part keeps its stamp.
func (t *Table) Relocate(id chunk.LayerID, block int) error {
	i := block / chunk.PartBlocks
	return t.look(id.Ref, func(c *column) {
		if l := c.layer(id.Seq); l != nil && l.slot(block) != 0 {
			l.change(i)
			l.leave(i, 1<<(block%chunk.PartBlocks))
			l.fresh = 0
			t.shard(id.Ref.Index).changed(c, l)
		}
	})
}

// Left returns how many slots have lost their last name since the last Unsaved.
func (t *Table) Left() int {
	t.named.mu.Lock()
	defer t.named.mu.Unlock()
	return len(t.named.left)
}

// Place gives whole parts of a layer data, from block first on, that lies in slots. sums are
// the checksums of the blocks. What the layer's file has of them is needless.
func (t *Table) Place(id chunk.LayerID, by Stamp, first int, sums []uint32, in []slots.ID) error {
	return t.change(id, by, first, len(sums), func(l *layer) {
		var home Set
		had := 0
		for n, slot := range in {
			i := first/chunk.PartBlocks + n
			if p := l.parts[i]; p != nil {
				home[i] = p.home()
				had += bits.OnesCount64(p.data)
			}
			t.named.add(slot) // it was free
			l.lay(i, slot, ^uint64(0), sums[n*chunk.PartBlocks:][:chunk.PartBlocks])
		}
		t.used.Add(int64(len(sums) - had))
		if home != (Set{}) {
			t.note(id, &home)
		}
	})
}

// lay gives some blocks of part i data that lies in a slot, which the part is counted for
// already.
func (l *layer) lay(i int, slot slots.ID, blocks uint64, sums []uint32) {
	for m := blocks; m != 0; m &= m - 1 {
		b := i*chunk.PartBlocks + bits.TrailingZeros64(m)
		l.setData(b, sums[0]^mix(l.id, b))
		sums = sums[1:]
	}
	p := l.parts[i]
	p.slot, p.apart = slot, p.apart|blocks
	l.apart |= 1 << i
}

// Share gives a layer blocks that it has not, as a run of another one that lies in a slot has
// them. It reports false, and does nothing, if the part can't name that slot.
func (t *Table) Share(id chunk.LayerID, by Stamp, r Run) (shared bool, err error) {
	i := r.First / chunk.PartBlocks
	has, err := t.Part(id, i)
	if err != nil || r.Slot == 0 || has.Slot != r.Slot && (has.Slot != 0 || !t.named.add(r.Slot)) {
		return false, err
	}
	blocks := (uint64(1)<<len(r.Sums) - 1) << (r.First % chunk.PartBlocks)
	if has.Slot == 0 {
		t.note(id, InPart(i, ^uint64(0))) // but for what it gets, from here on
	}
	return true, t.change(id, by, r.First, len(r.Sums), func(l *layer) {
		l.lay(i, r.Slot, blocks, r.Sums)
		t.used.Add(int64(len(r.Sums)))
	})
}

// Settle notes that all blocks of a part lie in the layer's file.
func (t *Table) Settle(id chunk.LayerID, by Stamp, i int) error {
	return t.change(id, by, i*chunk.PartBlocks, chunk.PartBlocks, func(l *layer) {
		l.change(i)
		l.leave(i, ^uint64(0))
	})
}

// Apart returns which blocks of a part of a layer lie in a slot, and in which.
func (t *Table) Apart(id chunk.LayerID, i int) (blocks uint64, in slots.ID, err error) {
	err = t.look(id.Ref, func(c *column) {
		if l := c.layer(id.Seq); l != nil && l.apart>>i&1 != 0 {
			blocks, in = l.parts[i].apart, l.parts[i].slot
		}
	})
	return blocks, in, err
}

// isApart reports whether nothing lies in the layer's file.
func (l *layer) isApart() bool {
	home := uint64(0)
	l.each(func(_ int, p *part) { home |= p.home() })
	return home == 0
}

// slot returns the slot that a block lies in; 0 if it lies in the layer's file.
func (l *layer) slot(block int) slots.ID {
	i := block / chunk.PartBlocks
	if l.apart>>i&1 == 0 || l.parts[i].apart>>(block%chunk.PartBlocks)&1 == 0 {
		return 0
	}
	return l.parts[i].slot
}
