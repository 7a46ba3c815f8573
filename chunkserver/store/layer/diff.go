package layer

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"iter"
	"maps"
	"math"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Two views agree on a block if both find it in the same layer, or in none. The layers alone
// therefore determine the difference, even after a rollback, flatten or purge. The caller must
// ensure that both views still exist, because a purge frees the blocks that only deleted views see.
//
// A diff caches nothing, because its callers scan whole volumes.

// Diff returns the blocks of a chunk that a view shows from another place than base does, if
// one of them shows data. Without a base it returns the blocks that have data.
func (t *Table) Diff(view, base *chunk.View, index uint32) (differ Set, err error) {
	s := t.shard(index)
	s.mu.RLock() // so what is in no column is saved, and stays as it is
	defer s.mu.RUnlock()
	err = t.db.View(func(tx *bbolt.Tx) error {
		now, err := s.seen(tx, view, index)
		if err != nil {
			return err
		}
		then, err := s.seen(tx, base, index)
		if err != nil {
			return err
		}
		n := sameEnd(now, then)
		differ, err = compare(tx, now[:len(now)-n], then[:len(then)-n], now[len(now)-n:])
		return err
	})
	return differ, err
}

// glimpse is a layer as a view sees it, in memory or only in the database.
type glimpse struct {
	id    chunk.LayerID
	layer *layer // nil if it is in no column
}

// seen lists the layers of a chunk that a view sees, from the top. mu must be held.
func (s *shard) seen(tx *bbolt.Tx, view *chunk.View, index uint32) (seen []glimpse, err error) {
	for v := view; v != nil; v = v.Parent() {
		ref, first := chunk.Ref{Volume: v.Volume(), Index: index}, len(seen)
		if c := s.columns.get(ref); c != nil {
			for _, l := range c.layers {
				if !l.empty() && v.Lineage().Sees(l.id.Seq) {
					seen = append(seen, glimpse{l.id, l})
				}
			}
		} else {
			prefix := refKey(ref)
			cursor := tx.Bucket(bucketLayers).Cursor()
			for k, _ := cursor.Seek(prefix); bytes.HasPrefix(k, prefix); k, _ = cursor.Next() {
				if len(k) != keyLen {
					return nil, damaged(tx, bucketLayers)
				}
				if id := parseKey(k); v.Lineage().Sees(id.Seq) {
					seen = append(seen, glimpse{id: id})
				}
			}
		}
		slices.Reverse(seen[first:])
	}
	return seen, nil
}

// sameEnd returns how many layers at the end two lists have in common.
func sameEnd(a, b []glimpse) (n int) {
	for n < min(len(a), len(b)) && a[len(a)-1-n] == b[len(b)-1-n] {
		n++
	}
	return n
}

// compare returns the blocks that differ between what lies on top of common layers now, and
// what lay there then.
func compare(tx *bbolt.Tx, now, then, below []glimpse) (differ Set, err error) {
	if len(now)+len(then) == 0 {
		return differ, nil
	}
	var new, old top
	places := make(map[chunk.LayerID]*Set) // where data comes from now
	err = new.pile(tx, now, func(id chunk.LayerID, data *Set) { places[id] = data })
	if err != nil {
		return differ, err
	}
	var same Set
	err = old.pile(tx, then, func(id chunk.LayerID, data *Set) {
		if now := places[id]; now != nil {
			for i := range same {
				same[i] |= now[i] & data[i]
			}
		}
	})
	if err != nil {
		return differ, err
	}
	// Zeros on one side hide what the layers below have. The other side may show it.
	var hidden Set
	for i := range hidden {
		hidden[i] = new.zero[i]&^old.has(i) | old.zero[i]&^new.has(i)
	}
	if hidden != (Set{}) {
		var shown top
		if err := shown.pile(tx, below, func(chunk.LayerID, *Set) {}); err != nil {
			return differ, err
		}
		for i := range hidden {
			hidden[i] &= shown.data[i]
		}
	}
	for i := range differ {
		differ[i] = (new.data[i]|old.data[i])&^same[i] | hidden[i]
	}
	return differ, nil
}

// top is what a pile of layers shows: which blocks have data, and which are zeros that hide
// what lies below. The others are absent.
type top struct{ data, zero Set }

func (t *top) has(i int) uint64 { return t.data[i] | t.zero[i] }

// pile puts layers, from the top, below what is there, and tells from each which data shows.
func (t *top) pile(tx *bbolt.Tx, layers []glimpse, tell func(chunk.LayerID, *Set)) error {
	for _, g := range layers {
		data := new(Set)
		add := func(i int, partData, partZero uint64) {
			free := ^t.has(i)
			data[i] = partData & free
			t.data[i] |= data[i]
			t.zero[i] |= partZero & free
		}
		if g.layer != nil {
			g.layer.each(func(i int, p *part) { add(i, p.data, p.zero) })
		} else if err := savedBlocks(tx, g.id, add); err != nil {
			return err
		}
		tell(g.id, data)
	}
	return nil
}

// savedBlocks passes the data and zero bitmaps of each saved part of a layer to tell.
func savedBlocks(tx *bbolt.Tx, id chunk.LayerID, tell func(part int, data, zero uint64)) error {
	prefix := key(id)
	cursor := tx.Bucket(bucketParts).Cursor()
	for k, v := cursor.Seek(prefix); bytes.HasPrefix(k, prefix); k, v = cursor.Next() {
		if len(k) != keyLen+1 || k[keyLen] >= chunk.Parts || len(v) < savedPartLen {
			return damaged(tx, bucketParts)
		}
		tell(int(k[keyLen]), binary.LittleEndian.Uint64(v), binary.LittleEndian.Uint64(v[8:]))
	}
	return nil
}

// ChunksWithin returns the chunks from one on, and before until, of which there may be a layer
// in any of the volumes, ascending. After an error there are no more.
func (t *Table) ChunksWithin(volumes []chunk.VolumeID, from, until uint32) iter.Seq2[uint32, error] {
	return func(yield func(uint32, error) bool) {
		held := slices.Collect(maps.Keys(t.held(func(ref chunk.Ref) bool {
			return from <= ref.Index && ref.Index < until && slices.Contains(volumes, ref.Volume)
		}, anyLayer)))
		slices.SortFunc(held, func(a, b chunk.Ref) int { return cmp.Compare(a.Index, b.Index) })
		for from < until {
			indices, next, err := t.savedWithin(volumes, from, until)
			if err != nil {
				yield(0, err)
				return
			}
			for len(held) > 0 && held[0].Index < next {
				indices = append(indices, held[0].Index)
				held = held[1:]
			}
			slices.Sort(indices)
			for _, index := range slices.Compact(indices) {
				if !yield(index, nil) {
					return
				}
			}
			from = next
		}
	}
}

// savedWithin returns some of the chunks from one on, and before until, that have layers in the
// volumes, in no order: all of those before next.
func (t *Table) savedWithin(volumes []chunk.VolumeID, from, until uint32) (indices []uint32, next uint32, err error) {
	const limit = 1024 // of a volume
	next = until
	err = t.db.View(func(tx *bbolt.Tx) error {
		for _, volume := range volumes {
			cursor := tx.Bucket(bucketLayers).Cursor()
			k, _ := cursor.Seek(refKey(chunk.Ref{Volume: volume, Index: from}))
			for found := 0; k != nil; found++ {
				if len(k) != keyLen {
					return damaged(tx, bucketLayers)
				}
				ref := parseKey(k).Ref
				if ref.Volume != volume || ref.Index >= next {
					break
				}
				if found == limit {
					next = ref.Index
					break
				}
				indices = append(indices, ref.Index)
				k = nextChunk(cursor, ref)
			}
		}
		return nil
	})
	return slices.DeleteFunc(indices, func(index uint32) bool { return index >= next }), next, err
}

// nextChunk moves a cursor from a layer of a chunk to the first one of the next chunk. It
// returns nil if the volume has no more.
func nextChunk(cursor *bbolt.Cursor, ref chunk.Ref) (k []byte) {
	prefix := refKey(ref)
	for range 4 { // layers, as few chunks have more
		if k, _ = cursor.Next(); !bytes.HasPrefix(k, prefix) {
			return k
		}
	}
	if ref.Index == math.MaxUint32 {
		return nil
	}
	k, _ = cursor.Seek(refKey(chunk.Ref{Volume: ref.Volume, Index: ref.Index + 1}))
	return k
}
