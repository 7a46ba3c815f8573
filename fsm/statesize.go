package fsm

import (
	"sync/atomic"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/fsm/internal/btree"
)

// A StateSize describes the size of one server's state, in bytes. It is not a part of the state, and Pages differs
// between servers. So no command may depend on it.
type StateSize struct {
	Records  uint64 // all records and index entries, without the receipts
	Receipts uint64 // they have a bound of their own, and no user can delete them
	Pages    uint64 // the memory of all that a copy of the state contains; a deletion frees it only when a page becomes mostly empty
	Tree     uint64 // the entries of the index tree, which is on the heap
}

// heapPerTreeByte estimates the heap that the index tree needs: its nodes have unused room, and the garbage collector
// lets the heap grow to twice the live objects.
const heapPerTreeByte = 3

// Memory returns the memory that the state takes.
func (s StateSize) Memory() uint64 { return s.Pages + heapPerTreeByte*s.Tree }

// Size returns the size of the state after the last Apply. Pages is that of the last commit.
func (f *FSM) Size() StateSize { return f.size.read() }

// A sizeMeter holds the figures of [StateSize].
type sizeMeter struct {
	records, receipts atomic.Int64
	index             atomic.Int64 // the stored index if the format has one, and otherwise the tree
	tree              atomic.Int64
	pages             atomic.Uint64
}

func (m *sizeMeter) read() StateSize {
	return StateSize{
		Records: uint64(m.records.Load() + m.index.Load()), Receipts: uint64(m.receipts.Load()),
		Pages: m.pages.Load(), Tree: uint64(m.tree.Load()),
	}
}

// The sizes of bbolt's headers.
const (
	pageHeaderLen   = 16
	recordHeaderLen = 16
)

// recordLen returns the bytes that a record takes in its page. value has no checksum, and is nil if there is no record.
func (b *bucket) recordLen(key, value []byte) int64 {
	switch {
	case value == nil:
		return 0
	case b.hasChecksum(key):
		return int64(recordHeaderLen + len(key) + len(value) + checksumLen)
	}
	return int64(recordHeaderLen + len(key) + len(value))
}

// add changes the size of the records in a bucket.
func (m *sizeMeter) add(bucket string, bytes int64) {
	switch bucket {
	case bucketReceipts:
		m.receipts.Add(bytes)
	case bucketIndex, bucketCounts:
		m.index.Add(bytes)
	default:
		m.records.Add(bytes)
	}
}

// countTree measures the index tree of a state that has a format.
func (m *sizeMeter) countTree(tree *btree.Tree, format uint64) {
	m.tree.Store(tree.Size())
	if format >= derivedIndexFormat {
		m.index.Store(tree.Size())
	}
}

// countAll measures a state that has just been opened. It reads only the headers of the pages.
func (m *sizeMeter) countAll(db database) error {
	m.records.Store(0)
	m.receipts.Store(0)
	m.index.Store(0)
	defer m.countPages(db)

	return db.view(func(s *State) error {
		m.countTree(s.tree, s.Format())
		return s.tx.ForEach(func(name []byte, b *bbolt.Bucket) error {
			stats := b.Stats()
			pages := stats.LeafPageN + stats.InlineBucketN
			m.add(string(name), int64(stats.LeafInuse+stats.InlineBucketInuse-pages*pageHeaderLen))
			return nil
		})
	})
}

// countChanges adds the changes that a transaction has made since the last call.
func (m *sizeMeter) countChanges(t *transaction, tree *btree.Tree) {
	m.countTree(tree, t.format)
	for _, b := range t.opened {
		m.add(b.name, b.growth)
		b.growth = 0
	}
}

// countPages measures the pages. Only a commit allocates them, so that needs a transaction of its own.
func (m *sizeMeter) countPages(db database) {
	_ = db.View(func(tx *bbolt.Tx) error { // a damaged state fails its next access too
		free := int64(db.Stats().FreeAlloc)
		m.pages.Store(uint64(max(0, tx.Size()-free)))
		return nil
	})
}
