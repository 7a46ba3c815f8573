package layer

import (
	"maps"
	"math/bits"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// Blocks that a layer has no more are needless: what they take can be freed. Not
// before the metadata that no longer refers to them is durable, as until then a
// replay of the journal may still have to copy from them. So they are noted here,
// saved with that metadata, and forgotten when they have been freed.

// needs notes that blocks with data of a layer are needed no more.
func (t *Table) needs(id chunk.LayerID, gone *Set) {
	n := 0
	for _, blocks := range gone {
		n += bits.OnesCount64(blocks)
	}
	if n > 0 {
		t.used.Add(-int64(n))
		t.note(id, gone)
	}
}

// note adds to the needless blocks of a layer.
func (t *Table) note(id chunk.LayerID, blocks *Set) {
	t.freeing.Lock()
	defer t.freeing.Unlock()
	set := t.needless[id]
	if set == nil {
		set = new(Set)
		t.needless[id] = set
	}
	for i := range set {
		set[i] |= blocks[i]
	}
}

// HasNeedless reports whether something has become needless since the last Unsaved.
func (t *Table) HasNeedless() bool {
	t.freeing.Lock()
	defer t.freeing.Unlock()
	return len(t.needless) > 0
}

// Needless returns the layers of which something has become needless.
func (u *Unsaved) Needless() []chunk.LayerID { return slices.Collect(maps.Keys(u.needless)) }

// Needless returns the layers that have needless blocks as of what is saved.
func (t *Table) Needless() (ids []chunk.LayerID, err error) {
	err = t.db.View(func(tx *bbolt.Tx) error {
		return tx.Bucket(bucketNeedless).ForEach(func(k, _ []byte) error {
			if len(k) != keyLen {
				return damaged(tx, bucketNeedless)
			}
			ids = append(ids, parseKey(k))
			return nil
		})
	})
	return ids, err
}

// Freeable is what can be freed of a layer as of what is saved. It spares what had data then, and
// what came since may have copied: a replay would have to copy it again.
type Freeable struct {
	Home  Set                   // in the layer's file
	Kept  Set                   // what that must keep
	Apart Set                   // in slots
	Slots [chunk.Parts]slots.ID // of the parts in Apart
	All   bool                  // nothing has data
}

// Freeable returns what can be freed of a layer.
func (t *Table) Freeable(id chunk.LayerID) (f Freeable, err error) {
	err = t.db.View(func(tx *bbolt.Tx) error {
		needless, err := savedNeedless(tx, id)
		if err != nil {
			return err
		}
		f.Home, f.All = needless, true
		return eachSaved(tx, id, func(i int, p *part) {
			f.Home[i] &^= p.home()
			f.Kept[i] = p.home()
			f.All = f.All && p.data == 0
			if p.slot != 0 {
				f.Slots[i], f.Apart[i] = p.slot, needless[i]&^p.apart
			}
		})
	})
	return f, err
}

// Holds reports whether any block of a layer has data.
func (t *Table) Holds(id chunk.LayerID) (any bool, err error) {
	err = t.look(id.Ref, func(c *column) {
		l := c.layer(id.Seq)
		any = l != nil && l.blocks() > 0
	})
	return any, err
}

// Freed forgets the needless blocks of some layers.
func (t *Table) Freed(ids []chunk.LayerID) error {
	return t.db.Update(func(tx *bbolt.Tx) error {
		for _, id := range ids {
			if err := tx.Bucket(bucketNeedless).Delete(key(id)); err != nil {
				return err
			}
		}
		return nil
	})
}

// Owns reports whether a layer has data, or something that is yet to be freed.
func (t *Table) Owns(id chunk.LayerID) (bool, error) {
	t.freeing.Lock()
	needless := t.needless[id] != nil
	t.freeing.Unlock()
	if needless {
		return true, nil
	}
	return t.Holds(id)
}
