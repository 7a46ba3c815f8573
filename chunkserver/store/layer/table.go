package layer

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/bolt"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// groupSlots is the number of slots in one record of bucketSlots.
const groupSlots = 1024

// A Table reads the layer metadata of a directory format before 7.
type Table struct {
	db         *bolt.DB
	references map[uint32]*[groupSlots]uint16 // see bucketSlots
}

// Open returns the table in db.
func Open(db *bolt.DB) (*Table, error) {
	t := &Table{db: db, references: make(map[uint32]*[groupSlots]uint16)}
	return t, db.View(t.loadReferences)
}

func (t *Table) loadReferences(tx *bbolt.Tx) error {
	bucket := tx.Bucket(bucketSlots)
	if bucket == nil {
		return nil
	}

	return bucket.ForEach(func(k, v []byte) error {
		if len(k) != 4 || len(v) != 2*groupSlots {
			return damaged(tx, bucketSlots)
		}

		group := new([groupSlots]uint16)
		for i := range group {
			group[i] = binary.LittleEndian.Uint16(v[2*i:])
		}
		t.references[binary.BigEndian.Uint32(k)] = group
		return nil
	})
}

// Sole reports whether exactly one part references a slot.
func (t *Table) Sole(id slots.ID) bool {
	group := t.references[uint32(id/groupSlots)]
	return group != nil && group[id%groupSlots] == 1
}

// Chunks returns the chunks that have layers, in ascending order.
func (t *Table) Chunks() (refs []chunk.Ref, err error) {
	err = t.db.View(func(tx *bbolt.Tx) error {
		cursor := tx.Bucket(bucketParts).Cursor()
		for k, _ := cursor.First(); k != nil; k, _ = cursor.Seek(keyAfter(refs[len(refs)-1])) {
			part, ok := parsePartKey(k)
			ascends := len(refs) == 0 || part.Ref.Compare(refs[len(refs)-1]) > 0
			if !ok || !ascends {
				return damaged(tx, bucketParts)
			}
			refs = append(refs, part.Ref)
		}
		return nil
	})
	return refs, err
}

// keyAfter returns a key that sorts after those of a chunk's parts, and before those of the next chunk.
func keyAfter(ref chunk.Ref) []byte {
	return append(layerKey(chunk.LayerID{Ref: ref, Seq: math.MaxUint64}), math.MaxUint8)
}

// Export returns the copyset of a chunk and all its parts, in ascending order of layer.
func (t *Table) Export(ref chunk.Ref) (copyset chunk.CopysetID, parts []Exported, err error) {
	err = t.db.View(func(tx *bbolt.Tx) error {
		prefix, cursor := chunkKey(ref), tx.Bucket(bucketParts).Cursor()
		for k, v := cursor.Seek(prefix); bytes.HasPrefix(k, prefix); k, v = cursor.Next() {
			part, ok := parsePart(k, v)
			if !ok {
				return damaged(tx, bucketParts)
			}
			parts = append(parts, part)
		}

		copyset, err = checkLayers(tx, parts)
		return err
	})
	return copyset, parts, err
}

// checkLayers compares the parts of a chunk with the records of their layers. It returns the copyset of the last layer.
func checkLayers(tx *bbolt.Tx, parts []Exported) (copyset chunk.CopysetID, err error) {
	for len(parts) > 0 {
		id := parts[0].layer()
		var found summary
		for ; len(parts) > 0 && parts[0].layer() == id; parts = parts[1:] {
			found.add(&parts[0])
		}

		saved, owner, ok := parseLayer(tx.Bucket(bucketLayers).Get(layerKey(id)))
		if !ok || saved != found {
			return 0, fmt.Errorf("%w: the parts of %v do not match their saved digest", damaged(tx, bucketParts), id)
		}
		copyset = owner
	}
	return copyset, nil
}

func damaged(tx *bbolt.Tx, bucket []byte) error {
	return fmt.Errorf("%w: %s, bucket %s", chunk.ErrDamaged, tx.DB().Path(), bucket)
}
