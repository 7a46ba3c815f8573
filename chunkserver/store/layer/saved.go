package layer

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"
	"math/bits"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// The database has a bucket for each of these. Keys are big-endian, so that they
// sort; values little-endian:
//
//	parts     u64 volume, u32 chunk, u64 seq, u8 part, 0 to 63
//	            -> u64 data, u64 zero: bit i is for block 64 x part + i; u64 LSN of
//	            the last change; then for each bit of data, from the lowest on, the u32 checksum of
//	            the block: CRC32C of its content, xor mix. If some of them lie in a slot: its
//	            u32 number and u64 which of them. No value: all absent
//	layers    u64 volume, u32 chunk, u64 seq -> the digest of all its parts, 16 bytes,
//	            by which parts that are not what was saved are found out; u64 with a bit
//	            for each of its parts; u64 LSN of the last change, u32 copyset
//	needless  u64 volume, u32 chunk, u64 seq
//	            -> 64 x u64: blocks of the file to be freed, a word for each part, as above
//	slots     u32 number of the first slot / 1024
//	            -> 1024 x u16: how many parts name each. No value: none does
var (
	bucketParts    = []byte("parts")
	bucketLayers   = []byte("layers")
	bucketNeedless = []byte("needless")
	bucketSlots    = []byte("slots")
)

// Unsaved is what the database lacks of a table as of one moment.
type Unsaved struct {
	Used     int64 // blocks with data
	parts    []savedPart
	layers   []savedLayer
	columns  []*column // that the parts are of
	needless map[chunk.LayerID]*Set
	named    map[uint32]group
	left     []slots.ID
	parted   bool
}

// Left returns the slots that nothing names any more.
func (u *Unsaved) Left() []slots.ID { return u.left }

// Parted reports whether a slot that several layers had has only one now.
func (u *Unsaved) Parted() bool { return u.parted }

// savedPart is a part that has changed.
type savedPart struct {
	id    chunk.LayerID
	index int
	part  *part // nil: delete it
}

// savedLayer is the sum of a layer that has changed.
type savedLayer struct {
	id   chunk.LayerID
	kept uint64 // parts; 0: delete it
	sum  digest
	last Stamp
}

// Unsaved collects the changes since the previous call. Layers must not change during the call. It
// only references the parts, which are copied on write until they are saved.
func (t *Table) Unsaved() *Unsaved {
	t.freeing.Lock()
	u := &Unsaved{Used: t.used.Load(), needless: t.needless}
	t.needless = make(map[chunk.LayerID]*Set)
	t.freeing.Unlock()
	u.named, u.left, u.parted = t.named.unsaved()
	for i := range t.shards {
		t.shards[i].unsaved(u)
	}
	return u
}

// unsaved adds the parts of the shard that have changed.
func (s *shard) unsaved(u *Unsaved) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for column := range s.dirty {
		for _, l := range column.layers {
			if l.dirty == 0 {
				continue
			}
			for m := l.dirty; m != 0; m &= m - 1 {
				i := bits.TrailingZeros64(m)
				u.parts = append(u.parts, savedPart{l.id, i, l.parts[i]})
			}
			u.layers = append(u.layers, savedLayer{l.id, l.kept, l.sum, l.last})
			l.lent, l.dirty = l.dirty, 0
		}
		s.saving[column] = struct{}{}
		u.columns = append(u.columns, column)
		s.forgetEmpty(column)
	}
	clear(s.dirty)
}

// Saved tells the table that the database has u.
func (t *Table) Saved(u *Unsaved) {
	for _, column := range u.columns {
		s := t.shard(column.ref.Index)
		s.mu.Lock()
		delete(s.saving, column)
		for _, l := range column.layers {
			l.lent = 0
		}
		s.mu.Unlock()
	}
}

// Save makes u part of the database.
func (u *Unsaved) Save(tx *bbolt.Tx) error {
	for _, name := range [][]byte{bucketParts, bucketLayers, bucketNeedless} {
		if _, err := tx.CreateBucketIfNotExists(name); err != nil {
			return err
		}
	}
	for _, p := range u.parts {
		if err := put(tx.Bucket(bucketParts), append(key(p.id), byte(p.index)), p.part.encode()); err != nil {
			return err
		}
	}
	for _, l := range u.layers {
		if err := put(tx.Bucket(bucketLayers), key(l.id), l.encode()); err != nil {
			return err
		}
	}
	for id, more := range u.needless {
		set, err := savedNeedless(tx, id)
		if err != nil {
			return err
		}
		b := make([]byte, 0, 8*len(set))
		for i, word := range set {
			b = binary.LittleEndian.AppendUint64(b, word|more[i])
		}
		if err := tx.Bucket(bucketNeedless).Put(key(id), b); err != nil {
			return err
		}
	}
	return saveNamed(tx, u.named)
}

// put saves a value, or deletes it if it is nil.
func put(bucket *bbolt.Bucket, key, value []byte) error {
	if value == nil {
		return bucket.Delete(key)
	}
	return bucket.Put(key, value)
}

// Restore takes in what is saved, with so many blocks with data. Layers are loaded when
// they are asked for.
func (t *Table) Restore(used int64) error {
	t.used.Store(used)
	if err := t.db.View(t.named.restore); err != nil {
		return err
	}
	ids, err := t.Needless()
	if err != nil {
		return err
	}
	for _, id := range ids {
		var set Set
		err := t.db.View(func(tx *bbolt.Tx) (err error) {
			set, err = savedNeedless(tx, id)
			return err
		})
		if err != nil {
			return err
		}
		t.note(id, &set)
	}
	return nil
}

func damaged(tx *bbolt.Tx, bucket []byte) error {
	return fmt.Errorf("%w: %s, bucket %s", chunk.ErrDamaged, tx.DB().Path(), bucket)
}

const keyLen = 20

func key(id chunk.LayerID) []byte {
	return binary.BigEndian.AppendUint64(refKey(id.Ref), uint64(id.Seq))
}

func refKey(ref chunk.Ref) []byte {
	b := binary.BigEndian.AppendUint64(make([]byte, 0, keyLen+1), uint64(ref.Volume))
	return binary.BigEndian.AppendUint32(b, ref.Index)
}

func parseKey(k []byte) chunk.LayerID {
	be := binary.BigEndian
	return chunk.LayerID{
		Ref: chunk.Ref{Volume: chunk.VolumeID(be.Uint64(k)), Index: be.Uint32(k[8:])},
		Seq: chunk.Seq(be.Uint64(k[12:])),
	}
}

// savedPartLen is the length of a part in the database, but for its checksums.
const savedPartLen = 24

// savedApartLen is the length of what follows the checksums if blocks lie in a slot.
const savedApartLen = 12

// encode returns the value of p in the database; nil if there is to be none.
func (p *part) encode() []byte {
	if p == nil {
		return nil
	}
	le := binary.LittleEndian
	b := make([]byte, 0, savedPartLen+4*bits.OnesCount64(p.data)+savedApartLen)
	b = le.AppendUint64(b, p.data)
	b = le.AppendUint64(b, p.zero)
	b = le.AppendUint64(b, uint64(p.changed))
	for m := p.data; m != 0; m &= m - 1 {
		b = le.AppendUint32(b, p.sums[bits.TrailingZeros64(m)])
	}
	if p.slot != 0 {
		b = le.AppendUint64(le.AppendUint32(b, uint32(p.slot)), p.apart)
	}
	return b
}

func decodePart(b []byte) (*part, bool) {
	le := binary.LittleEndian
	if len(b) < savedPartLen {
		return nil, false
	}
	p := &part{data: le.Uint64(b), zero: le.Uint64(b[8:]), changed: chunk.LSN(le.Uint64(b[16:]))}
	if p.data&p.zero != 0 || p.has() == 0 || len(b) < savedPartLen+4*bits.OnesCount64(p.data) {
		return nil, false
	}
	b = b[savedPartLen:]
	for m := p.data; m != 0; m &= m - 1 {
		p.sums[bits.TrailingZeros64(m)] = le.Uint32(b)
		b = b[4:]
	}
	if len(b) == savedApartLen {
		p.slot, p.apart = slots.ID(le.Uint32(b)), le.Uint64(b[4:])
		return p, p.slot != 0 && p.apart != 0 && p.apart&^p.data == 0
	}
	return p, len(b) == 0
}

const savedLayerLen = 36

// encode returns the value of l in the database; nil if there is to be none.
func (l *savedLayer) encode() []byte {
	if l.kept == 0 {
		return nil
	}
	sum := l.sum.encode()
	b := binary.LittleEndian.AppendUint64(sum[:], l.kept)
	b = binary.LittleEndian.AppendUint64(b, uint64(l.last.LSN))
	return binary.LittleEndian.AppendUint32(b, uint32(l.last.Copyset))
}

// decodeLayer is the inverse of encode, for the layer of a key.
func decodeLayer(k, v []byte) (l savedLayer, ok bool) {
	if len(k) != keyLen || len(v) != savedLayerLen {
		return l, false
	}
	le := binary.LittleEndian
	return savedLayer{
		id:   parseKey(k),
		sum:  digest{le.Uint64(v), le.Uint64(v[8:])},
		kept: le.Uint64(v[16:]),
		last: Stamp{chunk.CopysetID(le.Uint32(v[32:])), chunk.LSN(le.Uint64(v[24:]))},
	}, true
}

// savedNeedless returns the blocks of a layer's file that are to be freed.
func savedNeedless(tx *bbolt.Tx, id chunk.LayerID) (set Set, err error) {
	b := tx.Bucket(bucketNeedless).Get(key(id))
	if b == nil {
		return set, nil
	}
	if len(b) != 8*len(set) {
		return set, damaged(tx, bucketNeedless)
	}
	for i := range set {
		set[i] = binary.LittleEndian.Uint64(b[8*i:])
	}
	return set, nil
}

// eachSaved calls fn for the saved parts of a layer.
func eachSaved(tx *bbolt.Tx, id chunk.LayerID, fn func(i int, p *part)) error {
	prefix := key(id)
	cursor := tx.Bucket(bucketParts).Cursor()
	for k, v := cursor.Seek(prefix); bytes.HasPrefix(k, prefix); k, v = cursor.Next() {
		p, ok := decodePart(v)
		if !ok || len(k) != keyLen+1 || k[keyLen] >= chunk.Parts {
			return damaged(tx, bucketParts)
		}
		fn(int(k[keyLen]), p)
	}
	return nil
}

// load returns the layers of a chunk, ascending by seq.
func (t *Table) load(ref chunk.Ref) ([]*layer, error) {
	var layers []*layer
	err := t.db.View(func(tx *bbolt.Tx) error {
		prefix := refKey(ref)
		cursor := tx.Bucket(bucketParts).Cursor()
		for k, v := cursor.Seek(prefix); bytes.HasPrefix(k, prefix); k, v = cursor.Next() {
			if len(k) != keyLen+1 || k[keyLen] >= chunk.Parts {
				return damaged(tx, bucketParts)
			}
			id := parseKey(k)
			if len(layers) == 0 || layers[len(layers)-1].id != id {
				layers = append(layers, &layer{id: id})
			}
			p, ok := decodePart(v)
			if !ok {
				return damaged(tx, bucketParts)
			}
			layers[len(layers)-1].restore(int(k[keyLen]), p)
		}
		for _, l := range layers {
			key := key(l.id)
			saved, ok := decodeLayer(key, tx.Bucket(bucketLayers).Get(key))
			if !ok || saved.sum != l.sum || saved.kept != l.kept {
				return fmt.Errorf("%w: the parts of %v do not match their saved digest", damaged(tx, bucketParts), l.id)
			}
			l.last = saved.last
		}
		return nil
	})
	return layers, err
}

// saved returns what is saved of the layers of a chunk, ascending by seq.
func (t *Table) saved(ref chunk.Ref) ([]savedLayer, error) {
	var layers []savedLayer
	err := t.db.View(func(tx *bbolt.Tx) error {
		prefix := refKey(ref)
		cursor := tx.Bucket(bucketLayers).Cursor()
		for k, v := cursor.Seek(prefix); bytes.HasPrefix(k, prefix); k, v = cursor.Next() {
			l, ok := decodeLayer(k, v)
			if !ok {
				return damaged(tx, bucketLayers)
			}
			layers = append(layers, l)
		}
		return nil
	})
	return layers, err
}

// savedOf calls fn for each chunk behind after that has layers of a copyset,
// ascending, until fn returns false.
func (t *Table) savedOf(copyset chunk.CopysetID, after chunk.Ref, fn func(chunk.Ref) bool) error {
	return t.db.View(func(tx *bbolt.Tx) error {
		cursor := tx.Bucket(bucketLayers).Cursor()
		last := after
		for k, v := cursor.Seek(refKey(after)); k != nil; k, v = cursor.Next() {
			l, ok := decodeLayer(k, v)
			switch {
			case !ok:
				return damaged(tx, bucketLayers)
			case l.last.Copyset != copyset || l.id.Ref == last:
			case !fn(l.id.Ref):
				return nil
			default:
				last = l.id.Ref
			}
		}
		return nil
	})
}

// savedIn calls fn for each chunk of a volume that has layers, ascending.
func (t *Table) savedIn(volume chunk.VolumeID, fn func(chunk.Ref)) error {
	return t.db.View(func(tx *bbolt.Tx) error {
		for from := (chunk.Ref{Volume: volume}); ; from.Index++ {
			ref, ok, err := firstSaved(tx, from)
			if !ok || err != nil || ref.Volume != volume {
				return err
			}
			fn(ref)
			if from = ref; from.Index == math.MaxUint32 {
				return nil
			}
		}
	})
}

// savedVolumes returns the volumes that have layers, ascending.
func (t *Table) savedVolumes() (volumes []chunk.VolumeID, err error) {
	err = t.db.View(func(tx *bbolt.Tx) error {
		for from := (chunk.Ref{}); ; from.Volume++ {
			ref, ok, err := firstSaved(tx, from)
			if !ok || err != nil {
				return err
			}
			volumes = append(volumes, ref.Volume)
			if from.Volume = ref.Volume; from.Volume == math.MaxUint64 {
				return nil
			}
		}
	})
	return volumes, err
}

// firstSaved returns the first chunk, from one on, that has layers.
func firstSaved(tx *bbolt.Tx, from chunk.Ref) (ref chunk.Ref, ok bool, err error) {
	k, _ := tx.Bucket(bucketParts).Cursor().Seek(refKey(from))
	if k == nil {
		return ref, false, nil
	}
	if len(k) != keyLen+1 {
		return ref, false, damaged(tx, bucketParts)
	}
	return parseKey(k).Ref, true, nil
}
