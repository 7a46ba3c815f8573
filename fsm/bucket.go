package fsm

import (
	"bytes"
	"context"
	"hash/crc32"
	"slices"
	"sync/atomic"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/bolt"
)

// A transaction gives checked access to the buckets of a bbolt transaction. All reads and writes of records go through
// it, and panic with chunk.ErrDamaged if one of four checks fails:
//
//   - A [bolt.Guard] checks the structure of each page before bbolt reads it, including the order of the keys.
//   - A bucket must have the root page that its commit has given it (roots.go).
//   - Each record that is returned, replaced or deleted must match its checksum (checksum.go).
//   - A damaged key hides its record from a search. But the keys are in order, so that record is next to the position
//     at which the search ends. A search that misses therefore verifies the records on both sides. A scan ends at the
//     first record beyond its range, which it has verified like the others.
//
// A well-formed older version of a page passes these checks. Only [bucket.walk] detects it.
type transaction struct {
	raw    *bbolt.Tx
	guard  *bolt.Guard
	roots  *bucketRoots // the root pages that the buckets must have; nil skips that check
	format uint64
	opened []*bucket
	undo   undoLog

	accesses uint64         // the records read
	reported uint64         // the part of them that was added to a progress
	progress *atomic.Uint64 // nil unless the transaction applies commands

	ctx         context.Context // nil unless the transaction is a view that can be interrupted
	interrupted bool
}

// accessesPerReport keeps the counting of accesses from costing an atomic operation each.
const accessesPerReport = 256

func (t *transaction) countAccess() {
	t.accesses++
	if t.progress != nil && t.accesses%accessesPerReport == 0 {
		t.reportAccesses()
	}
	if t.ctx != nil && t.accesses%accessesPerCheck == 0 {
		t.interruptIfCanceled()
	}
}

// reportTo makes the further accesses count toward another progress.
func (t *transaction) reportTo(progress *atomic.Uint64) {
	t.reportAccesses()
	t.progress = progress
}

func (t *transaction) reportAccesses() {
	t.progress.Add(t.accesses - t.reported)
	t.reported = t.accesses
}

func newTransaction(tx *bbolt.Tx, roots *bucketRoots) *transaction {
	t := &transaction{raw: tx, guard: bolt.MemoryGuard(tx), roots: roots}
	t.format = t.readFormat()
	return t
}

const maxKeyLen = bbolt.MaxKeySize

// These say how far a split fills a page. With bbolt's default, the pages before ascending keys would stay half empty, in
// memory and in each Raft snapshot.
const (
	ascendingFill = 0.9 // in a bucket whose new keys come last
	mixedFill     = 0.7 // in the others, where only some groups of keys ascend
)

// bucket returns a bucket that must exist.
func (t *transaction) bucket(name string) *bucket {
	for _, b := range t.opened {
		if b.name == name {
			return b
		}
	}

	t.guard.Bucket(name)
	key := []byte(name)
	b := &bucket{tx: t, name: name, raw: t.raw.Bucket(key), seed: crc32.Checksum(key, castagnoli)}
	if b.raw == nil {
		panic(damagef("bucket %q is missing", name))
	}
	t.roots.verify(b)

	b.raw.FillPercent = mixedFill
	if keysAscend := name == (Volume{}).table() || name == bucketReceipts; keysAscend {
		b.raw.FillPercent = ascendingFill
	}
	b.finder = b.cursor()
	t.opened = append(t.opened, b)
	return b
}

// dropBucket deletes a bucket with its records.
func (t *transaction) dropBucket(name string) {
	// Opening the bucket verifies its root page. With a wrong root, bbolt would free the wrong pages.
	t.bucket(name)
	t.guard.Buckets()
	t.guard.WholeBucket(name)
	must(t.raw.DeleteBucket([]byte(name)))
	t.opened = slices.DeleteFunc(t.opened, func(b *bucket) bool { return b.name == name })
}

// A bucket is a bbolt bucket with the checks of a [transaction].
type bucket struct {
	tx     *transaction
	name   string
	raw    *bbolt.Bucket
	seed   uint32       // of the checksums
	finder bucketCursor // reused by searches, to save allocations
	growth int64        // the change of its size in bytes that the sizeMeter has not counted yet

	counters counterCache // nil unless the bucket's records are cached
}

// get returns the value under a key and its checksum, or nil and 0.
func (b *bucket) get(key []byte) (value []byte, sum uint32) {
	b.tx.countAccess()
	var stored []byte
	if b.counters != nil {
		stored = b.counter(key).stored
	} else {
		stored = b.search(key)
	}

	if stored == nil {
		return nil, 0
	}
	return b.unpack(key, stored)
}

// search returns the stored form of a record in bbolt's tree, or nil.
func (b *bucket) search(key []byte) (stored []byte) {
	if b.tx.raw.Writable() { // commands often look for a key that they are about to insert
		return b.seek(key)
	}

	b.tx.guard.Path(b.name, key, false)
	if stored = b.raw.Get(key); stored == nil {
		b.verifyGap(key)
	}
	return stored
}

// seek is like search. A miss takes one descent instead of two, but a hit checks more pages.
func (b *bucket) seek(key []byte) (stored []byte) {
	found, stored := b.finder.rawSeek(key)
	if bytes.Equal(found, key) {
		return stored
	}

	b.finder.verified(found, stored)
	b.finder.verified(b.finder.rawPrev())
	return nil
}

// before returns the last key that is less than key, or nil. It verifies the records on both sides.
func (b *bucket) before(key []byte) []byte {
	b.finder.verified(b.finder.rawSeek(key))
	previous, _ := b.finder.prev()
	return previous
}

// verifyGap verifies the records on both sides of a key that a search has not found.
func (b *bucket) verifyGap(key []byte) {
	b.unpack(b.finder.rawSeek(key))
	b.unpack(b.finder.rawPrev())
}

func (b *bucket) put(key, value []byte) error {
	old, replaced := b.get(key)
	b.tx.undo.add(earlierRecord{table: table{bucket: b}, key: key, forms: forms{value: old}})
	stored, sum := b.pack(key, value)
	b.addToSum(sum - replaced)
	b.growth += int64(recordHeaderLen+len(key)+len(stored)) - b.recordLen(key, old)
	if b.counters != nil && b.counter(key).replace(stored) {
		return nil
	}
	return b.raw.Put(key, stored)
}

func (b *bucket) delete(key []byte) error {
	b.tx.guard.Path(b.name, key, true) // the commit may merge the page with its neighbors
	old, deleted := b.get(key)
	b.tx.undo.add(earlierRecord{table: table{bucket: b}, key: key, forms: forms{value: old}})
	b.addToSum(-deleted)
	b.growth -= b.recordLen(key, old)
	delete(b.counters, string(key))
	return b.raw.Delete(key)
}

// walk calls fn for all records, and then verifies that they were complete and current.
func (b *bucket) walk(fn func(key, value []byte)) {
	var total uint32
	c := b.cursor()
	for key, stored := c.rawSeek(nil); key != nil; key, stored = c.rawNext() {
		value, sum := b.unpack(key, stored)
		total += sum
		fn(key, value)
	}

	if total != b.sum() {
		panic(damagef("bucket %q has lost a record or has an outdated one", b.name))
	}
}

// A bucketCursor iterates over a bucket, and returns a nil key past either end. Its raw methods check only the
// pages, and return values in their stored form.
type bucketCursor struct {
	bucket *bucket
	raw    *bbolt.Cursor
	at     []byte // the last key that the cursor has returned or sought
}

func (b *bucket) cursor() bucketCursor { return bucketCursor{bucket: b, raw: b.raw.Cursor()} }

func (c *bucketCursor) First() (key, value []byte) { return c.verified(c.rawSeek(nil)) }
func (c *bucketCursor) Next() (key, value []byte)  { return c.verified(c.rawNext()) }

// prev stops at an emptied page before format 11, as it does on the servers of older versions. See recountSpans.
func (c *bucketCursor) prev() (key, value []byte) {
	if c.bucket.tx.format < exactSpansFormat {
		c.guardStep()
		return c.verified(c.moved(c.raw.Prev()))
	}
	return c.verified(c.rawPrev())
}

func (c *bucketCursor) Seek(from []byte) (key, value []byte) {
	key, value = c.verified(c.rawSeek(from))
	if !bytes.Equal(key, from) {
		c.bucket.verifyGap(from)
	}
	return key, value
}

func (c *bucketCursor) verified(key, stored []byte) (_, value []byte) {
	value, _ = c.bucket.unpack(key, stored)
	return key, value
}

func (c *bucketCursor) rawSeek(from []byte) (key, stored []byte) {
	c.at = from
	c.guardStep()
	return c.moved(c.raw.Seek(from))
}

func (c *bucketCursor) rawNext() (key, stored []byte) {
	c.guardStep()
	return c.moved(c.raw.Next())
}

func (c *bucketCursor) rawPrev() (key, stored []byte) {
	c.guardStep()
	key, stored = c.raw.Prev()
	// bbolt's Prev also returns nil at each page that this transaction has emptied.
	if key == nil && c.hasPredecessor() {
		for key == nil {
			key, stored = c.raw.Prev()
		}
	}
	return c.moved(key, stored)
}

func (c *bucketCursor) hasPredecessor() bool {
	other := c.bucket.cursor()
	first, _ := other.rawSeek(nil)
	return first != nil && bytes.Compare(first, c.at) < 0
}

// guardStep checks the pages that the cursor can reach with its next step.
func (c *bucketCursor) guardStep() { c.bucket.tx.guard.Path(c.bucket.name, c.at, true) }

func (c *bucketCursor) moved(key, stored []byte) (_, _ []byte) {
	c.bucket.tx.countAccess()
	if key != nil {
		c.at = key
	}
	return key, c.bucket.counters.current(key, stored)
}
