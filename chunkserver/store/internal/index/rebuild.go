package index

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// A corrupt database is rebuilt from the directories that are intact and from the pages that they
// list. Everything else in it is derived from those. The secondary keys tell which layers a chunk
// without a directory had, and all their parts become lost (remnants.go).

// Sources returns the buckets that [Table.Rebuild] reads.
func (t *Table) Sources() []kv.Bucket {
	return []kv.Bucket{bucketChunks, bucketMembers, bucketLayers, t.data.CountBucket()}
}

// rebuildBatch is the number of chunks that a rebuild saves in one transaction.
const rebuildBatch = 1024

// A rebuild is the state of one call of Rebuild.
type rebuild struct {
	*Table
	data, pages blockspace.Audit
	batch       int
}

// Rebuild fills the database of a new Table from the remains of another, and returns the number of
// chunks that have lost records. ends has the last LSN of each copyset; for pinned, see [Capture].
// Rebuild writes only to the database, and the Table cannot be used afterward. It adds its doubts to old.
func (t *Table) Rebuild(old *kv.Remains, witnesses Witnesses, ends map[chunk.CopysetID]chunk.LSN, pinned map[slots.ID]struct{}) (lost int, err error) {
	found, err := findRemnants(old, witnesses)
	if err != nil {
		return 0, err
	}

	r := &rebuild{Table: t}
	t.horizons = ends // the tombstones are not copied
	t.leaks.add()
	t.Corrupt = func(chunk.Ref) { lost++ }
	for _, ref := range slices.SortedFunc(maps.Keys(found), chunk.Ref.Compare) {
		if err := r.restore(ref, found[ref], ends[found[ref].copyset]); err != nil {
			return 0, err
		}
	}

	if err := r.save(); err != nil {
		return 0, err
	}
	if err := t.pages.Rebuild(&r.pages, nil, nil); err != nil {
		return 0, err
	}
	return lost, t.data.Rebuild(&r.data, old, pinned)
}

// restore adopts a chunk. Without a current directory, all its layers become lost. end is the last LSN of its copyset.
func (r *rebuild) restore(ref chunk.Ref, left *remnant, end chunk.LSN) error {
	v := version{ref: ref}
	member, encoded := left.current()
	if encoded != nil {
		v.directory = decodeDirectory(encoded)
		v.restoreStamps(member)
		return r.adopt(v)
	}

	v.directory = directory{copyset: left.copyset, inherits: true, lsn: end + 1} // a copy counts as the next change
	if member != nil {
		v.lsn = decodeMember(member).lsn
	}
	for _, seq := range left.allLayers() {
		v.layers = append(v.layers, layerParts{seq: seq, parts: all})
	}
	if len(v.layers) == 0 {
		return fmt.Errorf("%w: the directory and the list of layers of chunk %v", chunk.ErrDamaged, ref)
	}

	v.restoreStamps(member)
	v.markLost(all)
	r.Corrupt(ref)
	return r.adopt(v)
}

// restoreStamps gives d the stamps of its encoded member, or bounds them by its last change if that is nil.
func (d *directory) restoreStamps(member []byte) {
	if member != nil {
		d.addStamps(member)
	} else {
		d.raiseStamps(d.lsn)
	}
}

// adopt adds a chunk, and counts its references and its space. It drops corrupt pages.
func (r *rebuild) adopt(v version) error {
	counted := r.counts.of(&v)
	v.blocks = 0
	unreadable, err := r.readRecords(&v, all, func(_ int, record record) {
		r.unmoved.Add(record.addresses(r.data.Add))
		counted.count(record, all, 1)
		v.blocks += record.blocks()
	})
	if err != nil && !isLost(err) {
		return err
	}
	if unreadable != 0 {
		v.markLost(unreadable)
		v.pages = slices.DeleteFunc(v.pages, func(p pageUse) bool { return p.live&unreadable != 0 })
		r.Corrupt(v.ref)
	}
	for _, p := range v.pages {
		for _, a := range p.addrs {
			r.pages.Add(a)
		}
	}
	r.blocks.Add(v.blocks)
	r.mu.Lock()
	r.touch(&state{version: v})
	r.mu.Unlock()
	r.batch++
	if r.batch%rebuildBatch != 0 {
		return nil
	}
	return r.save()
}

// save saves the adopted chunks. Each may need a correction, which the next space query computes.
func (r *rebuild) save() error {
	u := r.Capture()
	slices.SortFunc(u.chunks, func(a, b captured) int { return a.ref.Compare(b.ref) })
	err := r.db.Update(func(tx *bbolt.Tx) error {
		var stale batch
		for i := range u.chunks {
			stale.mark(bucketStale, correctionKey(u.chunks[i].shard(), u.chunks[i].ref.Index), true)
		}
		return cmp.Or(r.Save(tx, u), stale.apply(tx))
	})
	if err == nil {
		r.Saved(u)
	}
	return err
}
