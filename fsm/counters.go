package fsm

// Most commands read and replace the same few counters, in the bucket meta, and before format 18 in counts. Each access would search
// bbolt's tree and check its pages. So a transaction that applies commands keeps the records of those buckets that
// it has used in a map, and passes only the last value of each to bbolt.
//
// Insertions and deletions go to bbolt at once, so that cursors see the right keys. The map has the stored form of each
// record, and each read verifies its checksum. So the cache changes neither a result nor the stored state.
type counterCache map[string]*cachedCounter

type cachedCounter struct {
	stored []byte // nil if the bucket has no such record
	dirty  bool   // bbolt has an older value
}

// cacheCounters turns the cache on. The caller must call writeBackCounters before the commit.
func (t *transaction) cacheCounters() {
	if t.format < checksumFormat { // an upgrade may rewrite all records, past the cache
		return
	}

	t.bucket(bucketMeta).counters = make(counterCache)
	if t.format < derivedIndexFormat {
		t.bucket(bucketCounts).counters = make(counterCache)
	}
}

// writeBackCounters passes the replaced records to bbolt. Their keys exist, so the order has no effect.
func (t *transaction) writeBackCounters() {
	for _, b := range t.opened {
		for key, counter := range b.counters {
			if counter.dirty {
				must(b.raw.Put([]byte(key), counter.stored))
			}
		}
		b.counters = nil
	}
}

// counter returns the cache's entry for a key, which it loads if necessary.
func (b *bucket) counter(key []byte) *cachedCounter {
	counter := b.counters[string(key)]
	if counter == nil {
		counter = &cachedCounter{stored: b.search(key)}
		b.counters[string(key)] = counter
	}
	return counter
}

// replace changes the record, and reports whether bbolt can get the change later. It cannot if the key is new.
func (c *cachedCounter) replace(stored []byte) (deferred bool) {
	c.dirty = c.stored != nil
	c.stored = stored
	return c.dirty
}

// current returns the stored form of a record for which bbolt has returned fromTree.
func (c counterCache) current(key, fromTree []byte) []byte {
	if counter := c[string(key)]; counter != nil && counter.dirty {
		return counter.stored
	}
	return fromTree
}
