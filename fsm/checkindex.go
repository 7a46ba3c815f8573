package fsm

import (
	"encoding/binary"
	"iter"

	"github.com/localsnap/localsnap/fsm/internal/btree"
)

// An expectedIndex has the index entries that the records call for. Each value begins with the length of the entry's
// group, as a u16, because the stored counts depend on it.
type expectedIndex struct{ tree *btree.Tree }

const groupLenLen = 2

func (c *checker) expectedIndex() expectedIndex {
	var builder btree.Builder
	add := func(e indexEntry) {
		value := binary.BigEndian.AppendUint16(new(keyBuffer)[:0], uint16(len(e.group)))
		builder.Add(new(keyBuffer).of(e.index, e.group, e.key), append(value, e.value...))
	}
	c.eachEntry(add, func(table string, key []byte) { c.fail("record %x in bucket %q is not under its key", key, table) })

	tree, duplicates := builder.Build()
	for _, key := range duplicates {
		c.fail("two records have the index entry %q", key)
	}
	return expectedIndex{tree}
}

// entries iterates over the entries in the order of their full keys.
func (x expectedIndex) entries(yield func(indexEntry) bool) {
	for key, value := range x.tree.From(nil) {
		groupEnd := 1 + int(binary.BigEndian.Uint16(value))
		if !yield(indexEntry{index(key[0]), string(key[1:groupEnd]), string(key[groupEnd:]), string(value[groupLenLen:])}) {
			return
		}
	}
}

// indexes compares the index tree, and the stored index and counts, with those that the records call for.
func (c *checker) indexes() {
	expected := c.expectedIndex()
	c.compareEntries("index entry", expected, c.walkIndex)
	if !c.storesIndex() {
		return
	}

	c.compareEntries("stored index entry", expected, func(visit func(key, value []byte)) {
		for key, value := range c.bucket(bucketIndex).withPrefix(nil) {
			visit(key, value)
		}
	})
	c.compareCounts(expected)
}

// compareEntries walks an index beside the expected one. what names its entries in a failure.
func (c *checker) compareEntries(what string, expected expectedIndex, walk func(visit func(key, value []byte))) {
	next, stop := iter.Pull2(expected.tree.From(nil))
	defer stop()

	wantKey, wantValue, more := next()
	walk(func(key, value []byte) {
		for ; more && string(wantKey) < string(key); wantKey, wantValue, more = next() {
			c.fail("%s %q is missing", what, wantKey)
		}

		if string(wantKey) != string(key) {
			c.fail("%s %q -> %x belongs to no record", what, key, value)
			return
		}
		if want := wantValue[groupLenLen:]; string(want) != string(value) {
			c.fail("%s %q -> %x, want %x", what, key, value, want)
		}
		wantKey, wantValue, more = next()
	})
	for ; more; wantKey, _, more = next() {
		c.fail("%s %q is missing", what, wantKey)
	}
}

// compareCounts recomputes the stored counts from the expected index.
func (c *checker) compareCounts(expected expectedIndex) {
	counts := c.countSorted(expected.entries)

	must(c.bucket(bucketCounts).forEach(func(k, v []byte) error {
		for ; len(counts) > 0 && counts[0].span < string(k); counts = counts[1:] {
			c.fail("count of %q is missing", counts[0].span)
		}

		want := 0
		if isExpected := len(counts) > 0 && counts[0].span == string(k); isExpected {
			want, counts = counts[0].entries, counts[1:]
		}
		if n := int(fromNumber(v)); n != want {
			c.fail("count of %q is %d, want %d", k, n, want)
		}
		return nil
	}))
	for _, count := range counts {
		c.fail("count of %q is missing", count.span)
	}
}
