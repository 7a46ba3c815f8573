package bolt

import (
	"bytes"
	"errors"
	"hash/fnv"
	"io"
	"syscall"
)

// A Tree is the set of pages that one transaction has left in a bbolt file. It reads them with
// system calls, and never through a mapping. It supports only top-level buckets.
type Tree struct {
	Path        string // names the file in errors
	File        io.ReaderAt
	PageSize    int
	Root        uint64 // the page that lists the buckets
	Pages       uint64 // all pages have lower numbers
	Transaction uint64
	Meta        uint64 // the meta page that describes the tree: 0 or 1
}

// The page sizes of the machines that may have written a file.
const (
	minPageSize = 4 << 10
	maxPageSize = 64 << 10
)

// ReadTree returns the tree of a file's newest valid meta page. A meta page in an unreadable sector
// counts as invalid, because a power failure during its write can leave such a sector.
func ReadTree(path string, file io.ReaderAt) (Tree, error) {
	var newest Tree
	var unreadable error

	// The second meta page starts at the page size, which is unknown if the first one is invalid.
	for offset := 0; offset <= maxPageSize; offset = max(2*offset, minPageSize) {
		if newest.PageSize != 0 && newest.PageSize != offset {
			continue
		}

		var meta [metaLen]byte
		_, err := file.ReadAt(meta[:], int64(offset))
		if errors.Is(err, syscall.EIO) {
			unreadable = err
			continue
		}
		if err != nil && err != io.EOF {
			return Tree{}, err
		}

		t, valid := parseMeta(meta)
		inPlace := offset == 0 || offset == t.PageSize
		newer := newest.PageSize == 0 || t.Transaction > newest.Transaction
		if valid && inPlace && newer {
			t.Path, t.File, t.Meta = path, file, uint64(offset/t.PageSize)
			newest = t
		}
	}

	switch {
	case newest.PageSize != 0:
		return newest, nil
	case unreadable != nil:
		return Tree{}, unreadable
	}
	return Tree{}, damage(path, "both meta pages are invalid")
}

// metaLen is the number of bytes that bbolt uses in a meta page. [Check] describes them.
const metaLen = 80

func parseMeta(meta [metaLen]byte) (t Tree, valid bool) {
	t = Tree{
		PageSize:    int(le.Uint32(meta[24:])),
		Root:        le.Uint64(meta[32:]),
		Pages:       le.Uint64(meta[56:]),
		Transaction: le.Uint64(meta[64:]),
	}

	sum := fnv.New64a()
	sum.Write(meta[header:72])
	return t, le.Uint32(meta[16:]) == magic && le.Uint64(meta[72:]) == sum.Sum64() && t.PageSize >= metaLen
}

// Check verifies every page as a [Guard] would.
func (t Tree) Check() error {
	skipNone := func(uint64) bool { return false }
	return t.Walk(skipNone, func(uint64, []byte, []uint64) error { return nil })
}

// Walk verifies the pages as a [Guard] would, and passes each to visit, with its overflow pages and the
// numbers of its children. It omits a page and all below it if skip returns true.
func (t Tree) Walk(skip func(id uint64) bool, visit func(id uint64, content []byte, children []uint64) error) error {
	w := walker{Tree: t, skip: skip, visit: visit, seen: make(map[uint64]bool)}
	return Try(t.Path, func() error { return w.walk(subtree{id: t.Root, top: true}) })
}

// A walker holds the state of one Walk.
type walker struct {
	Tree
	skip  func(id uint64) bool
	visit func(id uint64, content []byte, children []uint64) error
	seen  map[uint64]bool
}

// A subtree is a page, and what its parent says about it.
type subtree struct {
	id    uint64
	first []byte // its first key; nil for a root
	to    []byte // all its keys are less than this one; nil if there is no bound
	top   bool   // it belongs to the tree that lists the buckets
}

func (w *walker) walk(s subtree) error {
	if w.skip(s.id) {
		return nil
	}
	p, err := w.read(s.id)
	if err != nil {
		return err
	}

	p.check(s.id, s.top)
	noBuckets := s.id == w.Root && p.kind() == leaf
	require(p.count() > 0 || noBuckets, s.id, "is empty")
	require(s.first == nil || bytes.Equal(p.key(0), s.first), s.id, "does not match its parent")
	require(s.to == nil || bytes.Compare(p.key(p.count()-1), s.to) < 0, s.id, "overlaps its neighbor")

	var children []uint64
	for i := range p.count() {
		child, ok := s.child(p, i)
		if !ok {
			continue
		}
		children = append(children, child.id)
		if err := w.walk(child); err != nil {
			return err
		}
	}
	return w.visit(s.id, p, children)
}

// child returns the subtree below element i of the subtree's page p, if there is one.
func (s subtree) child(p page, i int) (child subtree, ok bool) {
	if p.kind() == branch {
		child = subtree{id: p.child(i), first: p.key(i), to: s.to, top: s.top}
		if i+1 < p.count() {
			child.to = p.key(i + 1)
		}
		return child, true
	}

	if s.top {
		child.id = le.Uint64(p.value(i)) // 0 for an inline bucket
	}
	return child, child.id != 0
}

// read returns a page with its overflow pages.
func (w *walker) read(id uint64) (page, error) {
	require(id >= 2 && id < w.Pages, id, "is out of range")
	p, err := w.readPages(id, 1)
	if err != nil {
		return nil, err
	}

	overflow := uint64(le.Uint32(p[12:]))
	require(le.Uint64(p) == id && overflow < w.Pages-id, id, "has an invalid header")
	for i := id; i <= id+overflow; i++ {
		require(!w.seen[i], i, "is used twice")
		w.seen[i] = true
	}

	if overflow == 0 {
		return p, nil
	}
	return w.readPages(id, 1+overflow)
}

func (w *walker) readPages(id, count uint64) (page, error) {
	p := make(page, count*uint64(w.PageSize))
	_, err := w.File.ReadAt(p, int64(id)*int64(w.PageSize))
	require(err != io.EOF, id, "is beyond the end of the file")
	return p, err
}
