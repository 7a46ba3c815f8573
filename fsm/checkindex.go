package fsm

import (
	"bytes"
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

// enter adds the entries of all records of a type to index, and checks that each record is under its key.
func enter[R record](c *checker, index *expectedIndex) {
	var none R
	must(c.bucket(none.table()).forEach(func(key, data []byte) error {
		r := parse[R](data)
		if !bytes.Equal(r.key(), key) {
			c.fail("record %+v is not under its key", r)
		}

		for _, e := range r.entries() {
			if c.hasIndex(e.index) {
				index.add(e)
			}
		}
		return nil
	}))
}

// indexes compares the stored index and counts with those that the records call for.
func (c *checker) indexes() {
	index := new(expectedIndex)
	enter[Volume](c, index)
	enter[Snapshot](c, index)
	enter[Task](c, index)
	enter[Directory](c, index)
	enter[Attachment](c, index)
	enter[Chunkserver](c, index)
	enter[pool](c, index)
	enter[copyset](c, index)
	enter[Event](c, index)
	enter[Token](c, index)
	enter[Account](c, index)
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
