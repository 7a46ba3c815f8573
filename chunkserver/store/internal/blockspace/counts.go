package blockspace

import (
	"encoding/binary"
	"math/bits"
)

// regionSlots is the number of slots in a region, whose counts are saved as one value.
const regionSlots = 64

// counts holds the reference count of each block of a region. The zero value has no references.
type counts struct {
	// planes[k][slot] holds bit k of the counts of the slot's blocks. Unshared data needs one plane.
	planes [][regionSlots]uint64
	// sparse marks slots whose unreferenced blocks may have been punched, by formats before 7. The
	// file system already counts those blocks as free, so they are not holes.
	sparse uint64
}

// add increments the counts of blocks in a slot.
func (c *counts) add(slot int, blocks uint64) {
	for k := 0; blocks != 0; k++ {
		if k == len(c.planes) {
			c.planes = append(c.planes, [regionSlots]uint64{})
		}
		word := &c.planes[k][slot]
		*word, blocks = *word^blocks, *word&blocks
	}
}

// remove decrements the counts of blocks in a slot. It reports false if one of them was 0.
func (c *counts) remove(slot int, blocks uint64) bool {
	borrow := blocks & c.used(slot)
	ok := borrow == blocks
	for k := 0; borrow != 0; k++ {
		word := &c.planes[k][slot]
		*word, borrow = *word^borrow, ^*word&borrow
	}
	return ok
}

// used returns the blocks of a slot that have a reference.
func (c *counts) used(slot int) (blocks uint64) {
	for k := range c.planes {
		blocks |= c.planes[k][slot]
	}
	return blocks
}

// holes returns the holes of a slot.
func (c *counts) holes(slot int) uint64 {
	if used := c.used(slot); used != 0 && c.sparse>>slot&1 == 0 {
		return ^used
	}
	return 0
}

// allHoles returns the holes of region n.
func (c *counts) allHoles(n int) (all []extent) {
	for i := range regionSlots {
		if holes := c.holes(i); holes != 0 {
			all = append(all, extent{slotOf(n, i), holes})
		}
	}
	return all
}

// totals sums up counts.
type totals struct {
	blocks, references int64
}

// summarize returns the summary and the totals of the region.
func (c *counts) summarize() (s summary, t totals) {
	for slot := range regionSlots {
		used := c.used(slot)
		if used == 0 {
			s.free |= 1 << slot
		}
		s.holes += uint16(bits.OnesCount64(c.holes(slot)))
		t.blocks += int64(bits.OnesCount64(used))
		for k := range c.planes {
			t.references += int64(bits.OnesCount64(c.planes[k][slot])) << k
		}
	}
	s.exclusive = t.references == t.blocks
	return s, t
}

// encode returns u64 sparse, then for each plane a u64 bitmap of the words that are all ones, a
// u64 bitmap of the other words that are not 0, and those words.
func (c *counts) encode() []byte {
	le := binary.LittleEndian
	b := le.AppendUint64(nil, c.sparse)
	end := len(b)
	for k := range c.planes {
		var full, some uint64
		at := len(b)
		b = append(b, make([]byte, 16)...)
		for slot, word := range c.planes[k] {
			if word == all {
				full |= 1 << slot
			} else if word != 0 {
				some |= 1 << slot
				b = le.AppendUint64(b, word)
			}
		}
		le.PutUint64(b[at:], full)
		le.PutUint64(b[at+8:], some)
		if full|some != 0 {
			end = len(b)
		}
	}
	return b[:end]
}

// decodeCounts decodes a value whose checksum has been verified.
func decodeCounts(b []byte) *counts {
	le := binary.LittleEndian
	c := &counts{sparse: le.Uint64(b)}
	for b = b[8:]; len(b) > 0; {
		var plane [regionSlots]uint64
		full, some := le.Uint64(b), le.Uint64(b[8:])
		b = b[16:]
		for slot := range plane {
			if full>>slot&1 != 0 {
				plane[slot] = all
			} else if some>>slot&1 != 0 {
				plane[slot], b = le.Uint64(b), b[8:]
			}
		}
		c.planes = append(c.planes, plane)
	}
	return c
}
