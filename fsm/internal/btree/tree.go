// Package btree is an ordered map in memory: a copy-on-write B+ tree whose branches count their entries. So it finds the
// rank of a key, the key at a rank and the size of a range in logarithmic time.
//
// A tree detects corrupt memory, and then panics with chunk.ErrDamaged:
//
//   - Each entry has a checksum, which each use of the entry verifies. So has each key of a branch.
//   - A damaged key hides its entry from a search. But the keys are in order, so that entry is next to the position at
//     which the search ends. Each search therefore verifies the keys on both sides, in each node on its path.
//   - Each count is stored with its complement.
//   - [Tree.Walk] also finds entries that are lost or out of order.
package btree

import (
	"bytes"
	"iter"
	"math"
)

// MaxLen is the length of the longest key, and of the longest value.
const MaxLen = math.MaxUint16

// A Tree may have many readers or one writer. The slices that it returns never change, and callers must not modify them.
// The zero Tree is not usable: see [New] and [Builder].
type Tree struct {
	root       *node
	generation uint64 // only the nodes that have it belong to this tree alone, and may change in place
	totals
}

// totals describes all entries of a tree.
type totals struct {
	sum  uint32 // of the checksums, modulo 2^32
	size int64  // see Tree.Size
}

func (t *totals) add(s slot) {
	t.sum += s.sum
	t.size += slotLen + int64(s.len())
}

func (t *totals) subtract(s slot) {
	t.sum -= s.sum
	t.size -= slotLen + int64(s.len())
}

// New returns an empty tree.
func New() *Tree { return &Tree{root: new(node)} }

// Fork returns a copy in constant time. The two trees share their nodes, so t must not change anymore, but its readers
// may continue while the copy changes. If t is forked again, its earlier fork must no longer be used.
func (t *Tree) Fork() *Tree {
	return &Tree{root: t.root, generation: t.generation + 1, totals: t.totals}
}

// Len returns the number of entries.
func (t *Tree) Len() int { return t.root.count() }

// Size returns the bytes of all entries, with their lengths and checksums. It depends only on the entries, so it omits
// the branches and the unused room in the leaves.
func (t *Tree) Size() int64 { return t.size }

// Get returns the value under a key, or nil if there is no such entry. An empty value is not nil.
func (t *Tree) Get(key []byte) (value []byte) {
	n := t.root
	for n.isBranch() {
		n = n.children[n.route(key)].node
	}

	if i, found := n.search(0, key); found {
		_, value = n.entry(i)
	}
	return value
}

// From iterates over the entries in order, from the first whose key is not less than first. The tree must not change meanwhile.
func (t *Tree) From(first []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) { t.root.ascend(first, yield) }
}

// ascend implements From for the entries below n. It reports whether yield wants more.
func (n *node) ascend(first []byte, yield func(key, value []byte) bool) bool {
	if n.isBranch() {
		for _, c := range n.children[n.route(first):] {
			if !c.node.ascend(first, yield) {
				return false
			}
			first = nil
		}
		return true
	}

	i, _ := n.search(0, first)
	for ; i < len(n.slots); i++ {
		if !yield(n.entry(i)) {
			return false
		}
	}
	return true
}

// Rank returns the number of keys that are less than key.
func (t *Tree) Rank(key []byte) int { return t.root.rank(key) }

func (n *node) rank(key []byte) (rank int) {
	for n.isBranch() {
		i := n.route(key)
		for _, c := range n.children[:i] {
			rank += c.count()
		}
		n = n.children[i].node
	}

	i, _ := n.search(0, key)
	return rank + i
}

// KeyAt returns the key that has a rank, or nil if the tree has too few entries.
func (t *Tree) KeyAt(rank int) []byte {
	n := t.root
	for n.isBranch() {
		i := 0
		for ; i < len(n.children)-1 && rank >= n.children[i].count(); i++ {
			rank -= n.children[i].count()
		}
		n = n.children[i].node
	}

	if rank >= len(n.slots) {
		return nil
	}
	key, _ := n.entry(rank)
	return key
}

// Count returns the number of keys that are not less than first, and less than end.
func (t *Tree) Count(first, end []byte) int {
	n := t.root
	for n.isBranch() { // most ranges are small, so their ends share most of the path
		i := n.route(first)
		if leavesChild := i+1 < len(n.slots) && bytes.Compare(n.key(i+1), end) < 0; leavesChild {
			break
		}
		n = n.children[i].node
	}
	return n.rank(end) - n.rank(first)
}

// Walk calls fn for all entries in order, and verifies the whole tree.
func (t *Tree) Walk(fn func(key, value []byte)) {
	w := walker{visit: fn}
	w.walk(t.root)
	require(w.totals == t.totals, "has lost an entry, or has an outdated one")
}

// A walker holds the progress of [Tree.Walk].
type walker struct {
	totals
	visit func(key, value []byte)
	last  []byte // the greatest key so far, of an entry or of a branch
}

// walk verifies and visits the entries below n, and returns their number.
func (w *walker) walk(n *node) (count int) {
	require(!n.isBranch() || len(n.children) == len(n.slots), "has a branch with a lost key or child")
	for i, s := range n.slots {
		key, value := n.entry(i)
		if bounds := !n.isBranch() || i > 0; bounds {
			require(bytes.Compare(w.last, key) <= 0, "has keys out of order")
			w.last = key
		}

		if n.isBranch() {
			below := w.walk(n.children[i].node)
			require(below == n.children[i].count(), "has a wrong count")
			count += below
			continue
		}
		w.add(s)
		w.visit(key, value)
		count++
	}
	return count
}
