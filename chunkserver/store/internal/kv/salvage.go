package kv

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Remains gives access to the intact values of a corrupt database. It parses the file itself,
// because bbolt cannot skip a page. See [bolt.Check] for the layout.
//
// A checksum shows that a value is intact and which bucket it belongs to, but not that it is
// current: free pages hold older versions. A page is therefore used only if it is not on the
// freelist. It must also be reachable from the root, unless corruption has cut off part of the tree.
// Even such a page is outdated if the drive has lost its last write. Only the callers can detect that, by comparing buckets.
type Remains struct {
	Doubts

	// Damaged is the number of corrupt pages.
	Damaged int

	read     func(p []byte, off int64) error
	pageSize int
	pages    uint64
	free     []uint64          // ascending
	visited  map[uint64]Bucket // the tree in which a page was last reached; a corrupt root may lead into another
	broken   []uint64          // reachable pages whose structure is corrupt
	damaged  map[uint64]bool   // the pages that Damaged counts
	listed   bool              // the freelist is usable
	conflict bool              // a reachable page is on the freelist

	corrected map[uint64]page // see correctList

	buckets  []Bucket
	leaves   map[Bucket][]uint64 // the pages that have values of each bucket
	strays   map[Bucket][]uint64 // the same for pages outside the bucket's tree
	complete map[Bucket]bool
	paged    map[Bucket]bool
}

// Doubts collects what the readers of a [Remains] have found out about it.
type Doubts struct {
	Stale   bool // a page in use has outdated values, so the drive has lost a write
	Inexact bool // the salvaged values may not be those of one transaction
}

// Salvage finds the given buckets in a database. read reads its file, and returns
// [chunk.ErrDamaged] for a bad sector.
func Salvage(read func(p []byte, off int64) error, buckets []Bucket) (*Remains, error) {
	metas, err := readMetas(read)
	if err != nil {
		return nil, err
	}
	r, err := salvageFrom(metas[0], read, buckets)
	if err != nil || r.fitsFreelist() {
		return r, err
	}

	// Either the tree or the freelist is wrong. After an empty transaction, the same tree has a second freelist.
	if len(metas) == 1 || metas[1].root != metas[0].root {
		return r, nil
	}
	second, err := salvageFrom(metas[1], read, buckets)
	if err != nil || second.fitsFreelist() {
		return second, err
	}
	return r, nil
}

func (r *Remains) fitsFreelist() bool { return r.listed && !r.conflict }

// salvageFrom is Salvage for one meta page.
func salvageFrom(m meta, read func(p []byte, off int64) error, buckets []Bucket) (_ *Remains, err error) {
	r := &Remains{
		read: read, pageSize: m.pageSize, pages: m.pages, buckets: buckets,
		visited: make(map[uint64]Bucket), damaged: make(map[uint64]bool),
		leaves: make(map[Bucket][]uint64), strays: make(map[Bucket][]uint64), complete: make(map[Bucket]bool), paged: make(map[Bucket]bool),
	}
	if r.listed, err = r.readFreelist(m.freelist); err != nil {
		return nil, err
	}
	if r.isFree(m.root) { // the freelist is wrong, because the meta page has a checksum
		r.free, r.listed = nil, false
	}
	if err := r.correctList(m.root); err != nil {
		return nil, err
	}
	for _, b := range buckets {
		r.complete[b] = true
	}
	intact, err := r.walk(m.root, nil, "")
	if err != nil {
		return nil, err
	}
	if !intact {
		clear(r.complete)
	}
	if err := r.checkBounds(); err != nil {
		return nil, err
	}
	if r.listed { // even an intact tree has orphans if an outdated page has replaced their parent
		err = r.adoptOrphans()
	}
	for b := range r.strays {
		if len(r.leaves[b]) == 0 { // the list of buckets is outdated
			delete(r.complete, b)
		}
	}
	return r, err
}

// checkBounds takes a bucket for incomplete if it lacks its first or its last key. After a lost write, the root of its
// tree can be an older leaf.
func (r *Remains) checkBounds() error {
	for b, leaves := range r.leaves {
		bounds := 0
		for _, id := range slices.Compact([]uint64{leaves[0], leaves[len(leaves)-1]}) {
			p, err := r.page(id)
			if err != nil {
				return err
			}
			for _, e := range p.values() {
				if _, intact := decode(b.sequence(), e.key, e.value); intact && isBound(e.key) {
					bounds++
				}
			}
		}
		if bounds < 2 && r.complete[b] {
			delete(r.complete, b)
			r.countDamaged(leaves[0])
		}
	}
	return nil
}

// Complete reports whether all values of a bucket are known to be intact.
func (r *Remains) Complete(b Bucket) bool { return r.complete[b] && !r.Inexact }

// Paged reports whether a bucket has pages of its own. A small bucket shares the root's page.
func (r *Remains) Paged(b Bucket) bool { return r.paged[b] }

// Each calls fn for the intact values of a bucket, in no particular order, until it fails.
func (r *Remains) Each(b Bucket, fn func(key, value []byte) error) error {
	return r.eachPage(b, func(p page) error { return p.each(b, fn) })
}

// EachBeside is like Each for the pages in which a key has the given value. All values of such a page were current together.
func (r *Remains) EachBeside(b Bucket, key, value []byte, fn func(key, value []byte) error) error {
	isWanted := func(e element) bool {
		found, intact := decode(b.sequence(), e.key, e.value)
		return intact && bytes.Equal(e.key, key) && bytes.Equal(found, value)
	}

	return r.eachPage(b, func(p page) error {
		if !slices.ContainsFunc(p.values(), isWanted) {
			return nil
		}
		return p.each(b, fn)
	})
}

// eachPage calls fn for the pages with current values of a bucket, until it fails.
func (r *Remains) eachPage(b Bucket, fn func(page) error) error {
	for _, id := range r.pagesOf(b) {
		p, err := r.page(id)
		if err != nil {
			return err
		}
		if p == nil {
			return fmt.Errorf("%w: page %d has become unreadable", chunk.ErrDamaged, id)
		}
		if err := fn(p); err != nil {
			return err
		}
	}
	return nil
}

// pagesOf returns the ascending pages with current values of a bucket. If its tree is complete, any other page is outdated.
func (r *Remains) pagesOf(b Bucket) []uint64 {
	ids := slices.Clone(r.leaves[b])
	if !r.Complete(b) {
		ids = append(ids, r.strays[b]...)
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// EachUnused is like Each for all pages that Each omits. Their values can be of any earlier transaction.
func (r *Remains) EachUnused(b Bucket, fn func(key, value []byte) error) error {
	used := r.pagesOf(b)
	for id := range r.pages {
		if _, found := slices.BinarySearch(used, id); found {
			continue
		}
		p, err := r.page(id)
		if err == nil && p != nil && le.Uint64(p) == id { // not an overflow page
			err = p.each(b, fn)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// each calls fn for the intact values that p has of a bucket.
func (p page) each(b Bucket, fn func(key, value []byte) error) error {
	for _, e := range p.values() {
		value, intact := decode(b.sequence(), e.key, e.value)
		if !intact || isBound(e.key) {
			continue
		}
		if err := fn(e.key, value); err != nil {
			return err
		}
	}
	return nil
}

func isBound(key []byte) bool { return bytes.Equal(key, firstKey) || bytes.Equal(key, lastKey) }

var le = binary.LittleEndian

const (
	headerLen = 16 // of a page, an element and a bucket

	branchPage   = 1
	leafPage     = 2
	freelistPage = 0x10

	// A database has the page size of the machine that created it, which is a power of two in this range.
	minPageSize = 4 << 10
	maxPageSize = 64 << 10

	// maxPageBytes bounds a page with its overflow pages.
	maxPageBytes = 64 << 20
)

// A meta is the content of a meta page.
type meta struct {
	pageSize                           int
	root, freelist, pages, transaction uint64
}

// readMetas returns the valid meta pages, the newest first.
func readMetas(read func(p []byte, off int64) error) (metas []meta, err error) {
	// The second meta page starts at the page size, which is unknown if the first one is invalid.
	for offset := 0; offset <= maxPageSize; offset = max(2*offset, minPageSize) {
		if len(metas) > 0 && offset != metas[0].pageSize {
			continue
		}

		b := make([]byte, 80)
		if err := read(b, int64(offset)); errors.Is(err, chunk.ErrDamaged) {
			continue
		} else if err != nil {
			return nil, err
		}
		sum := fnv.New64a()
		sum.Write(b[headerLen:72])
		pageSize := int(le.Uint32(b[24:]))
		inPlace := offset == 0 || offset == pageSize
		if inPlace && le.Uint64(b[72:]) == sum.Sum64() {
			metas = append(metas, meta{pageSize, le.Uint64(b[32:]), le.Uint64(b[48:]), le.Uint64(b[56:]), le.Uint64(b[64:])})
		}
	}

	if len(metas) == 0 {
		return nil, fmt.Errorf("%w: both meta pages", chunk.ErrDamaged)
	}
	slices.SortFunc(metas, func(a, b meta) int { return cmp.Compare(b.transaction, a.transaction) })
	return metas, nil
}

// readFreelist sets r.free, and reports whether the list is well-formed.
func (r *Remains) readFreelist(id uint64) (bool, error) {
	p, err := r.page(id)
	if p == nil || p.kind() != freelistPage {
		return false, err
	}
	r.visited[id] = ""
	count, ids := uint64(p.count()), p[headerLen:]
	if count == 0xffff {
		count, ids = le.Uint64(ids), ids[8:]
	}
	if count > uint64(len(ids)/8) {
		return false, nil
	}
	free := make([]uint64, count)
	for i := range free {
		free[i] = le.Uint64(ids[8*i:])
		if free[i] < 2 || free[i] >= r.pages || i > 0 && free[i] <= free[i-1] {
			return false, nil
		}
	}
	r.free = free
	return true, nil
}

func (r *Remains) isFree(id uint64) bool {
	_, found := slices.BinarySearch(r.free, id)
	return found
}

// page returns a page with its overflow pages, or nil if it is unreadable.
func (r *Remains) page(id uint64) (page, error) {
	if id < 2 || id >= r.pages {
		return nil, nil
	}
	if p := r.corrected[id]; p != nil {
		return p, nil
	}
	p := make(page, r.pageSize)
	err := r.read(p, int64(id)*int64(r.pageSize))
	more := uint64(le.Uint32(p[12:]))
	if err == nil && more > 0 && more < r.pages-id && more < uint64(maxPageBytes/r.pageSize) {
		p = make(page, (1+int(more))*r.pageSize)
		err = r.read(p, int64(id)*int64(r.pageSize))
	}
	if errors.Is(err, chunk.ErrDamaged) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	return p, nil
}

// walk visits the subtree at page id, whose first key must be first unless that is nil. of is the
// subtree's bucket, or "" for the tree that lists the buckets. It reports whether the subtree is
// intact, apart from the buckets that it lists.
func (r *Remains) walk(id uint64, first []byte, of Bucket) (intact bool, err error) {
	p, err := r.page(id)
	if in, visited := r.visited[id]; p == nil || visited && in == of {
		r.countDamaged(id)
		return false, err
	}
	elements, wellFormed := p.elements()
	if !wellFormed || le.Uint64(p) != id || first != nil && !bytes.Equal(elements[0].key, first) {
		r.countDamaged(id)
		r.broken = append(r.broken, id)
		return false, nil // adoptOrphans finds its values, and the pages below it
	}
	r.visited[id] = of
	intact = !r.isFree(id)
	r.conflict = r.conflict || !intact
	if intact && p.kind() == leafPage {
		intact = r.addLeaf(id, p, of)
	}
	if !intact {
		r.countDamaged(id)
	}
	for _, e := range elements {
		below := true
		switch {
		case p.kind() == branchPage:
			below, err = r.walk(e.child, e.key, of)
		case of == "" && e.child != 0 && e.isBucket():
			err = r.walkBucket(Bucket(e.key), e.child)
		}
		if err != nil {
			return false, err
		}
		intact = intact && below
	}
	return intact, nil
}

// countDamaged counts a corrupt page once, however many of its elements show it.
func (r *Remains) countDamaged(id uint64) {
	r.damaged[id] = true
	r.Damaged = len(r.damaged)
}

// walkBucket visits the pages of a bucket.
func (r *Remains) walkBucket(b Bucket, root uint64) error {
	intact, err := r.walk(root, nil, b)
	if !intact {
		delete(r.complete, b)
	}
	return err
}

// addLeaf records the buckets of which a leaf has values. It reports whether all its elements are
// intact values of bucket of or, if that is "", descriptions of buckets.
func (r *Remains) addLeaf(id uint64, p page, of Bucket) (intact bool) {
	intact = true
	for _, e := range p.values() {
		want := of
		if of == "" {
			want = e.inlineIn
		}
		if _, ok := decode(want.sequence(), e.key, e.value); ok {
			r.addValue(r.leaves, id, want, e)
			continue
		}
		if e.inlineIn == "" || of != "" {
			intact = false
		} else if r.complete[want] {
			delete(r.complete, want)
			r.countDamaged(id)
		}
		r.addStray(id, e)
	}
	elements, _ := p.elements()
	for _, e := range elements {
		if of == "" && !e.isBucket() {
			intact = false
		}
	}
	return intact
}

// addStray records a value whose page is not in the tree of its bucket.
func (r *Remains) addStray(id uint64, e element) {
	for _, b := range r.buckets {
		if _, ok := decode(b.sequence(), e.key, e.value); ok {
			r.addValue(r.strays, id, b, e)
		}
	}
}

func (r *Remains) addValue(to map[Bucket][]uint64, id uint64, b Bucket, e element) {
	if list := to[b]; len(list) == 0 || list[len(list)-1] != id {
		to[b] = append(list, id)
	}
	r.paged[b] = r.paged[b] || e.inlineIn == ""
}

// adoptOrphans adds the leaves that are neither reachable nor free. If a reachable page is on the
// freelist, the fault may be a flipped bit in that list. That leaves exactly one orphan, which is
// not current.
func (r *Remains) adoptOrphans() error {
	var orphans []uint64
	for id := uint64(2); id < r.pages; id++ {
		if _, visited := r.visited[id]; visited || r.isFree(id) {
			continue
		}
		p, err := r.page(id)
		if err != nil {
			return err
		}
		if p != nil && (le.Uint64(p) == id || slices.Contains(r.broken, id)) { // not an overflow page
			orphans = append(orphans, id)
		}
	}
	if r.conflict && len(orphans) == 1 {
		return nil
	}
	for _, id := range orphans {
		p, err := r.page(id)
		if err != nil {
			return err
		}
		for _, e := range p.values() {
			r.addStray(id, e)
		}
	}
	return nil
}

// A page is a page of the file, or the inline root of a small bucket. It may be corrupt.
type page []byte

func (p page) kind() uint16 { return le.Uint16(p[8:]) }
func (p page) count() int   { return int(le.Uint16(p[10:])) }

// An element is a key with its value or its child.
type element struct {
	key, value []byte
	child      uint64 // the page below a branch, or the root of a bucket that is not inline
	inlineIn   Bucket // the small bucket whose root has the element, if any
	listsRoot  bool   // the value describes a bucket
}

// isBucket reports whether e is the intact description of a bucket.
func (e element) isBucket() bool {
	if !e.listsRoot || le.Uint64(e.value[8:]) != Bucket(e.key).sequence() {
		return false
	}
	if e.child != 0 {
		return len(e.value) == headerLen
	}
	_, wellFormed := page(e.value[headerLen:]).elements()
	return wellFormed
}

// elements returns the elements that lie within p. It reports whether they follow each other without
// gaps, as bbolt writes them.
func (p page) elements() (list []element, wellFormed bool) {
	if len(p) < headerLen {
		return nil, false
	}
	next := headerLen * (1 + p.count())
	wellFormed = p.count() > 0 && next <= len(p) && (p.kind() == branchPage || p.kind() == leafPage)
	for at := headerLen; at < min(len(p)-headerLen+1, headerLen*(1+p.count())); at += headerLen {
		fields, valueLen := p[at:], 0
		if p.kind() != branchPage {
			fields, valueLen = fields[4:], int(le.Uint32(fields[12:]))
		}
		key := at + int(le.Uint32(fields))
		value := key + int(le.Uint32(fields[4:]))
		end := value + valueLen
		if end > len(p) {
			wellFormed = false
			continue
		}
		wellFormed, next = wellFormed && key == next, end
		e := element{key: p[key:value], value: p[value:end]}
		if p.kind() == branchPage {
			e.child = le.Uint64(p[at+8:])
		} else if le.Uint32(p[at:]) == 1 && valueLen >= headerLen {
			e.child, e.listsRoot = le.Uint64(e.value), true
		}
		list = append(list, e)
	}
	return list, wellFormed
}

// values returns the elements of a leaf, with those of its inline buckets in place of the buckets.
func (p page) values() (list []element) {
	elements, _ := p.elements()
	for _, e := range elements {
		if !e.listsRoot {
			list = append(list, e)
			continue
		}
		inline, _ := page(e.value[headerLen:]).elements()
		for _, value := range inline {
			value.inlineIn = Bucket(e.key)
			list = append(list, value)
		}
	}
	return list
}
