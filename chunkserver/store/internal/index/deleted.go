package index

import (
	"bytes"
	"math"
	"slices"
	"time"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A deleted chunk leaves a tombstone in the database, and its records in the caches. This file removes both, so that
// the cost of a store follows its live chunks.

const (
	// tombstoneLife is how long a deleted chunk is remembered. A member that has been down for
	// longer compares all chunks.
	tombstoneLife = 7 * 24 * time.Hour
	// minTombstones is the number of tombstones that even an empty store keeps. A larger store keeps one for each
	// chunk that its data would fill. Listing more would cost a resync as much as comparing all chunks.
	minTombstones = 4096
	// maxExpired is the number of tombstones that one checkpoint removes beyond those that it adds.
	maxExpired = 16 << 10
	// uncounted exceeds every limit of tombstones.
	uncounted = math.MaxInt32
)

// expire removes the tombstones that are too old or too many, and raises the horizons above them.
func (t *Table) expire(tx *bbolt.Tx, u *Capture) error {
	added := u.deletions()
	limit := max(minTombstones, int(u.blocks/chunk.Blocks))
	most := added + maxExpired

	// A count reads the tombstones. Removing an eighth more than necessary keeps counts rare.
	count, excess := t.tombstones+added, 0
	if count > limit {
		count = countTombstones(tx, limit+most)
		excess = count - (limit - limit/8)
	}

	var expired [][]byte
	for key := range bucketTombstones.All(tx, nil, nil) {
		old := u.Now.Sub(time.Unix(int64(be.Uint64(key)), 0)) > tombstoneLife
		due := old || len(expired) < excess
		if !due || len(expired) == most {
			break
		}
		expired = append(expired, bytes.Clone(key))
	}

	u.tombstones = count - len(expired)
	for _, key := range expired {
		if err := t.removeTombstone(tx, u, key); err != nil {
			return err
		}
	}
	return nil
}

// deletions returns the number of tombstones that u adds.
func (u *Capture) deletions() (n int) {
	for i := range u.chunks {
		if len(u.chunks[i].layers) == 0 {
			n++
		}
	}
	return n
}

// countTombstones returns the number of tombstones, or uncounted if that exceeds limit.
func countTombstones(tx *bbolt.Tx, limit int) (n int) {
	for range bucketTombstones.All(tx, nil, nil) {
		if n == limit {
			return uncounted
		}
		n++
	}
	return n
}

// removeTombstone removes a key of bucketTombstones. It also removes the member, unless the chunk was written since.
func (t *Table) removeTombstone(tx *bbolt.Tx, u *Capture, key []byte) error {
	if value := bucketMembers.Get(tx, key[8:]); value != nil && decodeMember(value).deleted == int64(be.Uint64(key)) {
		copyset, lsn := chunk.CopysetID(be.Uint32(key[8:])), decodeMember(value).lsn
		u.horizons[copyset] = max(u.horizons[copyset], lsn)
		t.mu.Lock()
		t.horizons[copyset] = max(t.horizons[copyset], lsn)
		t.mu.Unlock()
		if err := bucketMembers.Delete(tx, key[8:]); err != nil {
			return err
		}
	}
	return bucketTombstones.Delete(tx, key)
}

// markObsolete marks the pages that a chunk has given up. Table.mu must be held.
func markObsolete(before, after []pageUse) {
	for _, p := range before {
		p.obsolete = true
	}
	for _, p := range after {
		p.obsolete = false
	}
}

// searchShare is the number of cached objects that evictDeleted may visit for each deleted chunk.
const searchShare = 16

// evictDeleted evicts deleted chunks and obsolete pages, which would otherwise fill the caches. garbage lists the
// chunks that a checkpoint has just freed. A cache has no direct access to its objects, so several deletions share one search.
func (t *Table) evictDeleted(garbage []version) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range garbage {
		markObsolete(garbage[i].pages, nil)
	}
	t.deleted += len(garbage)
	if t.deleted*searchShare < len(t.chunkCache.queue)+len(t.pageCache.queue) {
		return
	}
	t.deleted = 0

	t.chunkCache.queue = slices.DeleteFunc(t.chunkCache.queue, t.evictIfDeleted)
	t.pageCache.queue = slices.DeleteFunc(t.pageCache.queue, func(p *page) bool {
		if p.obsolete {
			t.evictPage(p)
		}
		return p.obsolete
	})
}

// evictIfDeleted evicts a cached chunk that a deletion has replaced, or that does not exist. A live clone needs such
// an empty state to read its parent's data, so one that was used since the last search stays. mu must be held.
func (t *Table) evictIfDeleted(c *state) (evicted bool) {
	switch current := t.chunks[c.ref] == c; {
	case current && len(c.layers) > 0:
		return false
	case current && c.used:
		c.used = false
		return false
	}
	t.evictChunk(c)
	return true
}
