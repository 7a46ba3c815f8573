package btree

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"slices"
)

// A Builder makes a tree from entries in any order, several times as fast as [Tree.Put]. The zero Builder is empty.
type Builder struct {
	blocks  [][]byte        // the keys and values; a full block stays in place, so adding an entry copies no others
	entries [256][]unsorted // by the first byte of the key, because many of those lists arrive in order
}

// An unsorted locates an entry in the blocks of a Builder.
type unsorted struct {
	word  uint64 // see sortFrom
	block uint32
	slot
}

// Blocks grow up to this size, so that a small tree needs little memory.
const maxBlockLen = 1 << 20

// Add adds an entry, like [Tree.Put].
func (b *Builder) Add(key, value []byte) {
	checkLengths(key, value)
	last := b.blockWithRoom(len(key) + len(value))
	block := b.blocks[last]

	s := slot{offset: uint32(len(block)), keyLen: uint16(len(key)), valueLen: uint16(len(value))}
	block = append(append(block, key...), value...)
	s.sum = checksum(block[s.offset:], s.keyLen)
	b.blocks[last] = block
	b.entries[key[0]] = append(b.entries[key[0]], unsorted{block: uint32(last), slot: s})
}

// blockWithRoom returns the position of a block that has room for some bytes.
func (b *Builder) blockWithRoom(needed int) int {
	var last []byte
	if len(b.blocks) > 0 {
		last = b.blocks[len(b.blocks)-1]
	}

	if len(last)+needed > cap(last) {
		b.blocks = append(b.blocks, make([]byte, 0, needed+min(2*cap(last), maxBlockLen)))
	}
	return len(b.blocks) - 1
}

func (b *Builder) bytesOf(e unsorted) []byte { return b.blocks[e.block][e.offset:][:e.len()] }

func (b *Builder) key(e unsorted) []byte { return b.blocks[e.block][e.offset:][:e.keyLen] }

// Build returns the tree, and the keys that were added more than once. Each of those keeps its least value, so the tree
// does not depend on the order of the entries. The Builder is empty afterward.
func (b *Builder) Build() (t *Tree, duplicates [][]byte) {
	t = New()
	var level []child
	for first := range b.entries {
		entries, repeated := b.sort(b.entries[first])
		duplicates = append(duplicates, repeated...)
		for part := range slices.Chunk(entries, maxSlots) {
			level = append(level, childOf(b.leaf(part, &t.totals)))
		}
		b.entries[first] = nil
	}
	b.blocks = nil

	for len(level) > 1 {
		var above []child
		for part := range slices.Chunk(level, maxSlots) {
			above = append(above, childOf(branchOf(part)))
		}
		level = above
	}
	if len(level) == 1 {
		t.root = level[0].node
	}
	return t, duplicates
}

// sort sorts entries in place, and removes those that repeat a key.
func (b *Builder) sort(entries []unsorted) (unique []unsorted, repeated [][]byte) {
	if !slices.IsSortedFunc(entries, b.compare) {
		b.sortFrom(entries, 0)
	}

	unique = slices.CompactFunc(entries, func(x, y unsorted) bool {
		same := bytes.Equal(b.key(x), b.key(y))
		if same {
			repeated = append(repeated, bytes.Clone(b.key(x)))
		}
		return same
	})
	return unique, repeated
}

func (b *Builder) compare(x, y unsorted) int {
	if order := bytes.Compare(b.key(x), b.key(y)); order != 0 {
		return order
	}
	return bytes.Compare(b.bytesOf(x), b.bytesOf(y))
}

// sortFrom sorts entries whose keys are equal up to an offset. With millions of entries, each read of a key misses the
// processor's cache. So it reads the next word of each key once, sorts by those words, and then sorts each run of
// equal words by the following ones.
func (b *Builder) sortFrom(entries []unsorted, offset int) {
	const wordLen, few = 8, 8
	hasEnded := func(e unsorted) bool { return int(e.keyLen) <= offset }
	if len(entries) <= few || slices.ContainsFunc(entries, hasEnded) {
		slices.SortFunc(entries, b.compare)
		return
	}

	for i, e := range entries {
		var word [wordLen]byte
		copy(word[:], b.key(e)[offset:])
		entries[i].word = binary.BigEndian.Uint64(word[:])
	}
	slices.SortFunc(entries, func(x, y unsorted) int { return cmp.Compare(x.word, y.word) })

	for len(entries) > 0 {
		run := 1
		for run < len(entries) && entries[run].word == entries[0].word {
			run++
		}
		b.sortFrom(entries[:run], offset+wordLen)
		entries = entries[run:]
	}
}

// leaf returns a leaf with some sorted entries, and adds them to sums.
func (b *Builder) leaf(entries []unsorted, sums *totals) *node {
	size := 0
	for _, e := range entries {
		size += e.len()
	}

	n := &node{data: make([]byte, 0, size), slots: make([]slot, len(entries))}
	for i, e := range entries {
		n.slots[i] = e.slot
		n.slots[i].offset = uint32(len(n.data))
		n.data = append(n.data, b.bytesOf(e)...)
		sums.add(e.slot)
	}
	return n
}

func branchOf(children []child) *node {
	n := &node{children: slices.Clone(children)}
	for i, c := range children {
		bound, _ := c.node.entry(0)
		n.insert(i, bound, nil)
	}
	return n
}
