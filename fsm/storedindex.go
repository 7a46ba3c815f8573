package fsm

import (
	"iter"
	"maps"
	"slices"
)

// Before format 18, the state also stores its index, in the bucket index, and the sizes of its groups in the bucket
// counts (storedcounts.go). Queries use neither. But older versions read them, the digest covers them, and they
// reveal a lost record in a format without checksums. So those formats keep them byte for byte, beside the tree.
const derivedIndexFormat = 18

const (
	bucketIndex  = "index"
	bucketCounts = "counts"
)

var storedIndexBuckets = []string{bucketIndex, bucketCounts}

func (s *State) storesIndex() bool { return s.Format() < derivedIndexFormat }

// storeEntries stores all entries of a new index, keyed by fullKey. It inserts in key order, because there
// may be very many.
func (s *State) storeEntries(index map[string]indexEntry) {
	for _, key := range slices.Sorted(maps.Keys(index)) {
		must(s.bucket(bucketIndex).Put([]byte(key), []byte(index[key].value)))
	}

	counts := s.countAll(index)
	for _, span := range slices.Sorted(maps.Keys(counts)) {
		s.add([]byte(span), counts[span])
	}
}

// storedEntries iterates over the keys and values of a group in the bucket index.
func (s *State) storedEntries(i index, group string) iter.Seq2[[]byte, []byte] {
	return s.bucket(bucketIndex).withPrefix(indexKey(i, group, ""))
}
