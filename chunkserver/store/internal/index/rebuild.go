package index

import (
	"bytes"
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
// without a directory had, and all their parts become lost.

// Sources returns the buckets that [Table.Rebuild] reads.
func (t *Table) Sources() []kv.Bucket {
	return []kv.Bucket{bucketChunks, bucketMembers, bucketLayers, t.data.CountBucket()}
}

// rebuildBatch is the number of chunks that a rebuild saves in one transaction.
const rebuildBatch = 1024

// A rebuild is the state of one call of Rebuild.
type rebuild struct {
	*Table
	listed      map[chunk.Ref][]byte // encoded members
	adopted     map[chunk.Ref]bool
	data, pages blockspace.Audit
	batch       int
}

// Rebuild fills the database of a new Table from the remains of another, and returns the number of
// chunks that have lost records. ends has the last LSN of each copyset; for pinned, see [Capture].
// Rebuild writes only to the database, and the Table cannot be used afterward.
func (t *Table) Rebuild(old *kv.Remains, ends map[chunk.CopysetID]chunk.LSN, pinned map[slots.ID]struct{}) (lost int, err error) {
	onePage := old.Damaged == 1 && (old.Paged(bucketChunks) || old.Paged(bucketLayers))
	if !old.Complete(bucketChunks) && !old.Complete(bucketLayers) && !onePage {
		return 0, fmt.Errorf("%w: both lists of chunks", chunk.ErrDamaged)
	}
	r := &rebuild{Table: t, listed: make(map[chunk.Ref][]byte), adopted: make(map[chunk.Ref]bool)}
	t.horizons = ends // the tombstones are not copied
	t.leaks.add()
	t.Corrupt = func(chunk.Ref) { lost++ }
	err = old.Each(bucketMembers, func(key, value []byte) error {
		if decodeMember(value).deleted == 0 {
			r.listed[parseChunkKey(key[4:])] = bytes.Clone(value)
		}
		return nil
	})
	if err == nil {
		err = old.Each(bucketChunks, r.adoptSaved)
	}
	if err == nil {
		err = r.adoptMissing(old, ends)
	}
	if err == nil {
		err = r.save()
	}
	if err == nil {
		err = t.pages.Rebuild(&r.pages, nil, nil)
	}
	if err == nil {
		err = t.data.Rebuild(&r.data, old, pinned)
	}
	return lost, err
}

// adoptSaved adopts a directory, unless the chunk's membership shows that it is an older version.
func (r *rebuild) adoptSaved(key, value []byte) error {
	v := version{ref: parseChunkKey(key), directory: decodeDirectory(value)}
	if m, known := r.listed[v.ref]; known && decodeMember(m).lsn != v.lsn || r.adopted[v.ref] {
		return nil
	}
	r.restoreStamps(&v)
	return r.adopt(v)
}

// restoreStamps gives v the stamps of its membership, or bounds them by its last change if that is lost.
func (r *rebuild) restoreStamps(v *version) {
	if m, known := r.listed[v.ref]; known {
		v.addStamps(m)
	} else {
		v.raiseStamps(v.lsn)
	}
}

// adoptMissing adopts the chunks that have layers but no directory.
func (r *rebuild) adoptMissing(old *kv.Remains, ends map[chunk.CopysetID]chunk.LSN) error {
	missing := make(map[chunk.Ref]directory)
	err := old.Each(bucketLayers, func(key, value []byte) error {
		g := parseLayerGroup(key)
		for index := range g.chunks(value) {
			if ref := (chunk.Ref{Volume: g.volume, Index: index}); !r.adopted[ref] {
				missing[ref] = directory{copyset: g.copyset, inherits: true, layers: append(missing[ref].layers, layerParts{seq: g.seq, parts: all})}
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, ref := range slices.SortedFunc(maps.Keys(missing), chunk.Ref.Compare) {
		d := missing[ref]
		slices.SortFunc(d.layers, func(a, b layerParts) int { return cmp.Compare(a.seq, b.seq) })
		d.layers = slices.Compact(d.layers)
		d.lsn = ends[d.copyset] + 1 // a copy counts as the next change
		if m, known := r.listed[ref]; known {
			d.lsn = decodeMember(m).lsn
		}
		v := version{ref: ref, directory: d}
		r.restoreStamps(&v)
		v.markLost(all)
		r.Corrupt(ref)
		if err := r.adopt(v); err != nil {
			return err
		}
	}
	for ref := range r.listed {
		if !r.adopted[ref] {
			return fmt.Errorf("%w: the directory and the list of layers of chunk %v", chunk.ErrDamaged, ref)
		}
	}
	return nil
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
	r.adopted[v.ref] = true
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
