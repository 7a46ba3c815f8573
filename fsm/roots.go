package fsm

import (
	"maps"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/bolt"
)

// bbolt stores the number of a bucket's root page without a checksum. A flipped bit can turn it into the number of
// another page of that bucket. The result is a well-formed tree that lacks most records, so no check of a page or a
// record fails. So the writer notes the roots after each commit, and a transaction compares each bucket with that note.

// bucketRoots has the root pages of the buckets in one commit. It never changes.
type bucketRoots struct {
	commit int
	pages  map[string]uint64 // the root page for each bucket's name; 0 or absent if the bucket has no page of its own
}

// noteRoots notes the roots of the last commit as the file has them.
func (db database) noteRoots() { db.noteRootsAfter(nil, nil) }

// noteRootsAfter notes the roots of the last commit, which has changed only the opened buckets. The others keep their
// earlier roots, because the commit has copied their numbers unchecked. If earlier is nil, all roots come from the file.
//
// If the pages that list the buckets are damaged, it notes nothing. A transaction finds that damage when it reads them.
func (db database) noteRootsAfter(earlier *bucketRoots, opened []*bucket) {
	_ = db.View(func(tx *bbolt.Tx) error {
		stored := bolt.MemoryGuard(tx).Roots()
		pages := stored
		if earlier != nil {
			pages = maps.Clone(earlier.pages)
			for _, b := range opened {
				pages[b.name] = stored[b.name]
			}
		}

		db.roots.Store(&bucketRoots{commit: tx.ID(), pages: pages})
		return nil
	})
}

// rootsOf returns the roots of the commit that tx reads. It returns nil if those are not noted yet, or no longer.
func (db database) rootsOf(tx *bbolt.Tx) *bucketRoots {
	commit := tx.ID()
	if tx.Writable() {
		commit--
	}

	if roots := db.roots.Load(); roots != nil && roots.commit == commit {
		return roots
	}
	return nil
}

// verify panics unless a bucket that has just been opened has its noted root. If r is nil, it accepts any root.
func (r *bucketRoots) verify(b *bucket) {
	if got := uint64(b.raw.RootPage()); r != nil && got != r.pages[b.name] {
		panic(damagef("bucket %q has the root page %d instead of %d", b.name, got, r.pages[b.name]))
	}
}
