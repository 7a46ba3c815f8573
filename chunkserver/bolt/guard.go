package bolt

import (
	"bytes"
	"fmt"
	"hash/fnv"
	"slices"
	"sort"
	"sync"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A Guard checks the pages of a transaction before bbolt reads them. It suits files that are too
// large for [Check]. On an unchecked corrupt page, bbolt may skip keys, return older values, recurse
// until the stack overflows, or allocate all memory.
//
// A Guard detects corrupt page headers, elements, page numbers and key order. It does not detect a
// corrupt value or a corrupt key that remains in order. It supports only top-level buckets.
//
// A Guard also loads each page with a system call, so that a drive that hangs stops only the transaction (fetch.go).
type Guard struct {
	db       *bbolt.DB // nil for a memory file
	period   int64     // the fetchPeriod in which the transaction began
	file     []byte    // mapped
	pageSize int
	root     uint64
	free     []byte          // ascending u64 page numbers; nil if unknown
	checked  map[uint64]bool // whether the page lists buckets
	trees    []*guardedTree  // the buckets that Path has visited
}

// A guardedTree is the part of a bucket that a Guard has checked.
type guardedTree struct {
	bucket string
	root   uint64      // 0 if the bucket is missing, or was checked with the page that holds it
	leaves []leafRange // in the order of their keys
	latest int         // the position in leaves that has matched last
}

// maxKnownLeaves bounds guardedTree.leaves, so that an insertion stays cheap.
const maxKnownLeaves = 256

// A leafRange holds the keys in [from, to) of a bucket. A nil bound is open.
type leafRange struct {
	from, to  []byte
	neighbors bool // the adjacent pages are checked too
}

// compare returns 0 if l holds a key, and otherwise whether l is before or after that key.
func (l leafRange) compare(key []byte) int {
	switch {
	case l.to != nil && bytes.Compare(l.to, key) <= 0:
		return -1
	case bytes.Compare(l.from, key) > 0:
		return 1
	}
	return 0
}

// find sets t.latest to the position of the leaf that holds a key, or at which that leaf belongs.
func (t *guardedTree) find(key []byte) (found bool) {
	if t.latest < len(t.leaves) && t.leaves[t.latest].compare(key) == 0 {
		return true
	}
	t.latest, found = slices.BinarySearchFunc(t.leaves, key, leafRange.compare)
	return found
}

// guards maps each open *bbolt.Tx to its Guard, if it has one.
var guards sync.Map

// GuardOf returns the Guard of a transaction that [DB.View] or [DB.Update] has begun. If a Guard
// finds corruption, it ends the transaction with [chunk.ErrDamaged].
func GuardOf(tx *bbolt.Tx) *Guard {
	if g, ok := guards.Load(tx); ok {
		return g.(*Guard)
	}
	g := MemoryGuard(tx)
	g.db, g.period = tx.DB(), currentFetchPeriod()
	g.findFreelist(tx)
	guards.Store(tx, g)
	return g
}

// MemoryGuard returns a new Guard for a transaction on a memory file without a stored freelist. It does not
// load pages. It panics with [chunk.ErrDamaged], which [Try] converts to an error.
func MemoryGuard(tx *bbolt.Tx) *Guard {
	info := tx.DB().Info()
	return &Guard{
		file:     mapping(info, tx.Size()),
		pageSize: info.PageSize, root: uint64(tx.Cursor().Bucket().RootPage()), checked: make(map[uint64]bool),
	}
}

func require(ok bool, id uint64, fault string) {
	if !ok {
		panic(fmt.Errorf("%w: page %d %s", chunk.ErrDamaged, id, fault))
	}
}

func (g *Guard) pages() uint64 { return uint64(len(g.file) / g.pageSize) }

// page returns a page with its overflow pages.
func (g *Guard) page(id uint64) page {
	require(id >= 2 && id < g.pages(), id, "is out of range")
	g.fetch(id, 1)
	p := g.file[id*uint64(g.pageSize):]
	more := uint64(le.Uint32(p[12:]))
	require(le.Uint64(p) == id && more < g.pages()-id, id, "has an invalid header")
	if more > 0 {
		g.fetch(id+1, more)
	}
	return p[:(1+more)*uint64(g.pageSize)]
}

// findFreelist sets g.free, unless later commits have replaced the meta page of tx. A meta page has
// the number of the freelist's page at offset 48.
func (g *Guard) findFreelist(tx *bbolt.Tx) {
	const freelist, longCount = 0x10, 0xffff
	committed := tx.ID()
	if tx.Writable() {
		committed--
	}
	meta, sum := [80]byte(g.file[committed%2*g.pageSize:]), fnv.New64a()
	sum.Write(meta[header:72])
	id := le.Uint64(meta[48:])
	if le.Uint64(meta[72:]) != sum.Sum64() || le.Uint64(meta[64:]) != uint64(committed) || id == ^uint64(0) {
		return
	}
	p := g.page(id)
	count, ids := uint64(p.count()), p[header:]
	if count == longCount {
		count, ids = le.Uint64(ids), ids[8:]
	}
	// The page was sized before it was itself taken from the list.
	require(p.kind() == freelist && count <= uint64(len(ids)/8) && len(ids)-int(8*count) <= g.pageSize+len(p)/64, id, "is not a freelist")
	g.free = ids[:8*count]
	for i, last := 0, uint64(1); tx.Writable() && i < len(g.free); i += 8 {
		next := le.Uint64(g.free[i:])
		require(last < next && next < g.pages() && (next < id || next >= id+uint64(len(p)/g.pageSize)), id, "lists an invalid free page")
		last = next
	}
}

// anyFree reports whether the freelist has one of n pages.
func (g *Guard) anyFree(first uint64, n int) bool {
	i := sort.Search(len(g.free)/8, func(i int) bool { return le.Uint64(g.free[8*i:]) >= first })
	return 8*i < len(g.free) && le.Uint64(g.free[8*i:]) < first+uint64(n)
}

// Path checks the pages that lead to a key of a bucket. If neighbors is set, it also checks those
// that a cursor reaches by one step from there, and those with which a deletion merges them.
func (g *Guard) Path(bucket string, key []byte, neighbors bool) {
	t := g.tree(bucket)
	if t.root == 0 {
		return
	}
	known := t.find(key)
	if known && (t.leaves[t.latest].neighbors || !neighbors) {
		return
	}

	checked := g.checkPath(t.root, key, neighbors)
	switch {
	case known:
		t.leaves[t.latest] = checked
	case len(t.leaves) == maxKnownLeaves:
		t.leaves, t.latest = append(t.leaves[:0], checked), 0
	default:
		t.leaves = slices.Insert(t.leaves, t.latest, checked)
	}
}

// tree returns the checked part of a bucket. The first call checks the pages that lead to that bucket.
func (g *Guard) tree(bucket string) *guardedTree {
	for _, t := range g.trees {
		if t.bucket == bucket {
			return t
		}
	}

	t := &guardedTree{bucket: bucket}
	leaf := g.descend(g.root, []byte(bucket), false, true, false).leaf
	if i := leaf.search([]byte(bucket)); i < leaf.count() && string(leaf.key(i)) == bucket {
		t.root = le.Uint64(leaf.value(i))
	}
	g.trees = append(g.trees, t)
	return t
}

// checkPath implements Path for the tree below root.
func (g *Guard) checkPath(root uint64, key []byte, neighbors bool) leafRange {
	d := g.descend(root, key, false, false, neighbors)
	if neighbors && d.from != nil && !d.checkedPrevious {
		g.descend(root, d.from, true, false, false)
	}
	if neighbors && d.to != nil && !d.checkedNext {
		g.descend(root, d.to, false, false, false)
	}
	return leafRange{d.from, d.to, neighbors}
}

// Bucket checks the pages that bbolt reads to open a bucket.
func (g *Guard) Bucket(name string) { g.tree(name) }

// WholeBucket checks all pages of a bucket, which bbolt reads to delete it.
func (g *Guard) WholeBucket(name string) {
	root := g.tree(name).root
	for key := []byte{}; root != 0 && key != nil; {
		key = g.descend(root, key, false, false, false).to
	}
}

// Buckets checks the pages that list the buckets, and returns their names.
func (g *Guard) Buckets() (names []string) {
	g.eachBucket(func(name, _ []byte) { names = append(names, string(name)) })
	return names
}

// Roots checks the same pages as Buckets, and returns the root page of each bucket. It omits the small buckets that
// have no page of their own, for which bbolt reports the root 0.
func (g *Guard) Roots() map[string]uint64 {
	roots := make(map[string]uint64)
	g.eachBucket(func(name, value []byte) {
		if root := le.Uint64(value); root != 0 {
			roots[string(name)] = root
		}
	})
	return roots
}

func (g *Guard) eachBucket(fn func(name, value []byte)) {
	for key := []byte{}; key != nil; {
		d := g.descend(g.root, key, false, true, false)
		for i := range d.leaf.count() {
			fn(d.leaf.key(i), d.leaf.value(i))
		}
		key = d.to
	}
}

// maxDepth exceeds the depth of any tree, since a branch has at least two children.
const maxDepth = 64

// A descent is the end of a path through a tree.
type descent struct {
	leaf     page
	from, to []byte // the bounds of the leaf's keys

	checkedPrevious, checkedNext bool // the adjacent leaf has the same parent, and was checked as a sibling
}

// descend finds the leaf for key, or for the keys just before it. top is set for the tree that lists the buckets.
func (g *Guard) descend(id uint64, key []byte, before, top, siblings bool) (d descent) {
	p := g.node(id, nil, nil, top)
	for depth := 0; p.kind() == branch; depth++ {
		require(depth < maxDepth, id, "is the root of a cycle")
		i := p.search(key)
		if before || i == p.count() || !bytes.Equal(p.key(i), key) {
			i = max(0, i-1)
		}
		end := func(i int) []byte {
			if i+1 < p.count() {
				return p.key(i + 1)
			}
			return d.to
		}

		checkSibling := func(i int) (isLeaf bool) {
			exists := i >= 0 && i < p.count()
			return siblings && exists && g.node(p.child(i), p.key(i), end(i), top).kind() == leaf
		}
		d.checkedPrevious, d.checkedNext = checkSibling(i-1), checkSibling(i+1)

		d.to = end(i)
		if i > 0 {
			d.from = p.key(i)
		}
		p = g.node(p.child(i), p.key(i), d.to, top)
	}
	d.leaf = p
	return d
}

// node returns a checked branch or leaf. Unless they are nil, its first key must be first, and its
// last key must precede to.
func (g *Guard) node(id uint64, first, to []byte, top bool) page {
	p := g.page(id)
	if wasTop, checked := g.checked[id]; !checked || wasTop != top {
		require(!g.anyFree(id, len(p)/g.pageSize), id, "is both free and in use")
		require(len(p)-p.check(id, top) <= g.pageSize, id, "has too many overflow pages")
		require(p.count() > 0 || top && id == g.root && p.kind() == leaf && le.Uint64(p[header:]) == 0, id, "is empty")
		g.checked[id] = top
	}
	require(first == nil || bytes.Equal(p.key(0), first), id, "does not match its parent")
	require(to == nil || bytes.Compare(p.key(p.count()-1), to) < 0, id, "overlaps its neighbor")
	return p
}

// A page is a branch or a leaf; see [Check] for its layout.
type page []byte

func (p page) kind() uint16         { return le.Uint16(p[8:]) }
func (p page) count() int           { return int(le.Uint16(p[10:])) }
func (p page) element(i int) []byte { return p[header*(1+i):] }
func (p page) child(i int) uint64   { return le.Uint64(p.element(i)[8:]) }

// bounds returns the offsets of an element's key, of its value and of its end.
func (p page) bounds(i int) (key, value, end int) {
	fields := p.element(i)
	if p.kind() == leaf {
		fields, end = fields[4:], int(le.Uint32(fields[12:]))
	}
	key = header*(1+i) + int(le.Uint32(fields))
	value = key + int(le.Uint32(fields[4:]))
	return key, value, value + end
}

func (p page) key(i int) []byte {
	key, value, _ := p.bounds(i)
	return p[key:value]
}

func (p page) value(i int) []byte {
	_, value, end := p.bounds(i)
	return p[value:end]
}

// search returns the position of the first key that is not less than key.
func (p page) search(key []byte) int {
	return sort.Search(p.count(), func(i int) bool { return bytes.Compare(p.key(i), key) >= 0 })
}

// check verifies that the keys ascend and that the elements fill the page without gaps, as bbolt
// writes them. It returns the length in use.
func (p page) check(id uint64, buckets bool) (used int) {
	used = header * (1 + p.count())
	require((p.kind() == branch || p.kind() == leaf) && used <= len(p), id, "has an invalid type or element count")
	var previous []byte
	for i := range p.count() {
		key, value, end := p.bounds(i)
		require(key == used && end <= len(p), id, "has a misplaced element")
		require(bytes.Compare(previous, p[key:value]) < 0, id, "has keys out of order")
		previous, used = p[key:value], end
		if p.kind() == branch {
			continue
		}
		flags := le.Uint32(p.element(i))
		require(buckets && flags == bucket || !buckets && flags == 0, id, "has an element of the wrong type")
		if buckets {
			checkBucket(id, p[value:end])
		}
	}
	return used
}

// checkBucket verifies the value of a bucket in page id, including its root if that is inline.
func checkBucket(id uint64, value []byte) {
	require(len(value) >= header, id, "has a truncated bucket")
	if inline := page(value[header:]); le.Uint64(value) == 0 {
		require(len(inline) >= header && inline.kind() == leaf && le.Uint64(inline) == 0 && inline.check(id, false) == len(inline), id, "has an invalid inline bucket")
	} else {
		require(len(inline) == 0, id, "has an invalid bucket")
	}
}
