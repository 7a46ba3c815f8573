package fsm

import (
	"iter"
	"slices"
	"strings"
)

// An expectedIndex collects the index entries that the records call for.
type expectedIndex struct{ entries longList[expectedEntry] }

// An expectedEntry is an indexEntry in a compact form, because a large state has millions.
type expectedEntry struct {
	text             string // the full key, and the value
	groupEnd, keyEnd int32
}

func (e expectedEntry) fullKey() string { return e.text[:e.keyEnd] }

func (e expectedEntry) entry() indexEntry {
	return indexEntry{index(e.text[0]), e.text[1:e.groupEnd], e.text[e.groupEnd:e.keyEnd], e.text[e.keyEnd:]}
}

func (x *expectedIndex) add(e indexEntry) {
	groupEnd := 1 + len(e.group)
	text := string([]byte{byte(e.index)}) + e.group + e.key + e.value
	x.entries.add(expectedEntry{text, int32(groupEnd), int32(groupEnd + len(e.key))})
}

// entered iterates over all records of a type, and adds their entries to index.
func entered[R record](c *checker, index *expectedIndex) iter.Seq[R] {
	return func(yield func(R) bool) {
		var none R
		keys := c.bucket(none.table()).cursor()
		for key, _ := keys.First(); key != nil; key, _ = keys.Next() {
			r := indexed[R](c.State, key) // a lookup fills the cache, from which the checks of r then get it
			if string(r.key()) != string(key) {
				c.fail("record %+v is not under its key", r)
			}
			for _, e := range r.entries() {
				if c.hasIndex(e.index) {
					index.add(e)
				}
			}
			if !yield(r) {
				return
			}
		}
	}
}

// enter adds the entries of all records of a type to index.
func enter[R record](c *checker, index *expectedIndex) {
	for range entered[R](c, index) {
	}
}

// indexes compares the stored index and counts with those that the records call for. index already has the entries of
// volumes, snapshots and tasks.
func (c *checker) indexes(index *expectedIndex) {
	enter[Directory](c, index)
	enter[Attachment](c, index)
	enter[Chunkserver](c, index)
	enter[pool](c, index)
	enter[copyset](c, index)
	enter[Event](c, index)
	enter[Token](c, index)
	enter[Machine](c, index)
	enter[Reservation](c, index)
	enter[Deletion](c, index)
	enter[reissue](c, index)

	sorted := index.entries.slice()
	*index = expectedIndex{} // frees its copy
	slices.SortFunc(sorted, func(a, b expectedEntry) int { return strings.Compare(a.fullKey(), b.fullKey()) })
	sorted = slices.CompactFunc(sorted, func(a, b expectedEntry) bool {
		shared := a.fullKey() == b.fullKey()
		if shared {
			c.fail("two records have the index entry %q", a.fullKey())
		}
		return shared
	})

	c.compareEntries(sorted)
	c.compareCounts(sorted)
}

// compareEntries walks the stored index beside the expected one, which is sorted.
func (c *checker) compareEntries(expected []expectedEntry) {
	must(c.bucket(bucketIndex).forEach(func(k, v []byte) error {
		for ; len(expected) > 0 && expected[0].fullKey() < string(k); expected = expected[1:] {
			c.fail("index entry %q is missing", expected[0].fullKey())
		}

		isExpected := len(expected) > 0 && expected[0].fullKey() == string(k)
		if !isExpected {
			c.fail("index entry %q -> %x belongs to no record", k, v)
			return nil
		}
		if want := expected[0].entry().value; want != string(v) {
			c.fail("index entry %q -> %x, want %x", k, v, want)
		}
		expected = expected[1:]
		return nil
	}))
	for _, e := range expected {
		c.fail("index entry %q is missing", e.fullKey())
	}
}

// compareCounts recomputes the counts from the expected index, which is sorted.
func (c *checker) compareCounts(expected []expectedEntry) {
	counts := c.countSorted(func(yield func(indexEntry) bool) {
		for i := 0; i < len(expected) && yield(expected[i].entry()); {
			i++
		}
	})

	must(c.bucket(bucketCounts).forEach(func(k, v []byte) error {
		if n := int(fromNumber(v)); n != counts[string(k)] {
			c.fail("count of %q is %d, want %d", k, n, counts[string(k)])
		}
		delete(counts, string(k))
		return nil
	}))
	for k := range counts {
		c.fail("count of %q is missing", k)
	}
}
