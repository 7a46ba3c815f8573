package btree

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A node splits when it has more than maxSlots, and merges with a neighbor when a deletion leaves it fewer than minSlots.
const (
	maxSlots = 64
	minSlots = maxSlots / 4
)

// A node is a leaf or a branch. Entry i of a branch has no value, and its key is the lower bound of child i. Searches ignore
// the bound of the first child. That bound equals the node's own, and becomes effective when the node is merged into its predecessor.
//
// The entries of a leaf hold no pointers, so the garbage collector does not scan them.
type node struct {
	generation uint64  // see Tree
	data       []byte  // the keys and values; it is only appended to or replaced, so the copies of a node share it
	slots      []slot  // in the order of their keys
	children   []child // nil in a leaf
}

// A slot locates an entry in the data of its node. The checksum is here and not in the data, so that a damaged offset
// cannot select another valid entry.
type slot struct {
	offset           uint32
	keyLen, valueLen uint16
	sum              uint32
}

const slotLen = 12

func (s slot) len() int { return int(s.keyLen) + int(s.valueLen) }

type child struct {
	node                *node
	entries, complement uint32 // the number of entries below node
}

func childOf(n *node) child { return newChild(n, n.count()) }

func newChild(n *node, entries int) child { return child{n, uint32(entries), ^uint32(entries)} }

func (c child) count() int {
	require(c.entries == ^c.complement, "has a count that differs from its copy")
	return int(c.entries)
}

func require(ok bool, fault string) {
	if !ok {
		panicDamaged(fault)
	}
}

func panicDamaged(fault string) {
	panic(fmt.Errorf("%w: the index in memory %s", chunk.ErrDamaged, fault))
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// checksum returns the checksum of an entry, whose bytes are its key and its value.
func checksum(entry []byte, keyLen uint16) uint32 {
	return crc32.Update(^uint32(keyLen), castagnoli, entry)
}

func (n *node) isBranch() bool { return n.children != nil }

// count returns the number of entries below n.
func (n *node) count() (count int) {
	if !n.isBranch() {
		return len(n.slots)
	}

	for _, c := range n.children {
		count += c.count()
	}
	return count
}

// bytesOf returns the key and the value of a slot as one slice. It does not verify them.
func (n *node) bytesOf(s slot) []byte {
	end := int(s.offset) + s.len()
	require(end <= len(n.data), "has an entry outside of its node")
	return n.data[s.offset:end:end]
}

// key returns key i. It does not verify that key.
func (n *node) key(i int) []byte { return n.bytesOf(n.slots[i])[:n.slots[i].keyLen] }

// entry verifies and returns entry i.
func (n *node) entry(i int) (key, value []byte) {
	s := n.slots[i]
	both := n.bytesOf(s)
	require(checksum(both, s.keyLen) == s.sum, "has an entry with a wrong checksum")
	return both[:s.keyLen:s.keyLen], both[s.keyLen:]
}

// search returns the first position from start on whose key is not less than key. It verifies the keys that decide the result.
func (n *node) search(start int, key []byte) (i int, found bool) {
	i = start
	for end := len(n.slots); i < end; {
		middle := int(uint(i+end) >> 1)
		switch order := bytes.Compare(n.key(middle), key); {
		case order == 0:
			n.entry(middle)
			return middle, true
		case order < 0:
			i = middle + 1
		default:
			end = middle
		}
	}

	if i > start {
		n.entry(i - 1)
	}
	if i < len(n.slots) {
		n.entry(i)
	}
	return i, false
}

// route returns the position of the child that would hold a key.
func (n *node) route(key []byte) int {
	i, found := n.search(1, key)
	if found {
		return i
	}
	return i - 1
}

// insert adds an entry at a position.
func (n *node) insert(i int, key, value []byte) {
	if needed := len(key) + len(value); len(n.data)+needed > cap(n.data) {
		n.repack(needed + n.usedBytes()/2)
	}

	s := slot{offset: uint32(len(n.data)), keyLen: uint16(len(key)), valueLen: uint16(len(value))}
	n.data = append(append(n.data, key...), value...)
	s.sum = checksum(n.bytesOf(s), s.keyLen)
	n.slots = slices.Insert(n.slots, i, s)
}

func (n *node) usedBytes() (used int) {
	for _, s := range n.slots {
		used += s.len()
	}
	return used
}

// repack gives n new data, without the bytes of deleted entries, and with room for more bytes.
func (n *node) repack(room int) {
	packed := node{data: make([]byte, 0, n.usedBytes()+room), slots: n.slots[:0]}
	packed.appendEntries(n, 0, len(n.slots))
	n.data = packed.data
}

// appendEntries copies a range of another node's entries. They keep their checksums, so a damaged one stays detectable.
func (n *node) appendEntries(from *node, first, end int) {
	for _, s := range from.slots[first:end] {
		both := from.bytesOf(s)
		s.offset = uint32(len(n.data))
		n.data, n.slots = append(n.data, both...), append(n.slots, s)
	}
}

// part returns a new node with a range of n's entries and children. It has no unused room.
func (n *node) part(first, end int) *node {
	part := &node{generation: n.generation, data: n.data, slots: slices.Clone(n.slots[first:end])}
	part.repack(0)
	if n.isBranch() {
		part.children = slices.Clone(n.children[first:end])
	}
	return part
}
