package metadb

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
	"github.com/localsnap/localsnap/chunkserver/store/internal/scrub"
)

// The state of the journal and of the copysets cannot be derived from anything else, and the store
// cannot open without it. index.db therefore has each of its keys twice. The second copy is in
// bucketMirror, after the first letter of its bucket's name.
const bucketMirror kv.Bucket = "mirror"

var mirroredBuckets = []mirroredBucket{bucketJournal, bucketCopysets, bucketTokens}

// A mirroredBucket is a kv.Bucket whose changes also go to bucketMirror.
type mirroredBucket kv.Bucket

func (b mirroredBucket) mirrorKey(key []byte) []byte { return append([]byte{b[0]}, key...) }

func (b mirroredBucket) Put(tx *bbolt.Tx, key, value []byte) error {
	return errors.Join(bucketMirror.Put(tx, b.mirrorKey(key), bytes.Clone(value)), kv.Bucket(b).Put(tx, key, value))
}

func (b mirroredBucket) DeletePrefix(tx *bbolt.Tx, prefix []byte) error {
	return errors.Join(bucketMirror.DeletePrefix(tx, b.mirrorKey(prefix)), kv.Bucket(b).DeletePrefix(tx, prefix))
}

func (b mirroredBucket) All(tx *bbolt.Tx, prefix, from []byte) iter.Seq2[[]byte, []byte] {
	return kv.Bucket(b).All(tx, prefix, from)
}

// A stateRecords has the content of the mirrored buckets, by key in bucketMirror.
type stateRecords map[string]string

// count returns the number of copysets and tokens, encoded as the value of keyCount.
func (r stateRecords) count() string {
	n := 0
	for key := range r {
		if key[0] != bucketJournal[0] {
			n++
		}
	}
	return string(encodeCount(n))
}

func encodeCount(n int) []byte { return binary.LittleEndian.AppendUint64(nil, uint64(n)) }

var mirroredCount = string(bucketJournal.mirrorKey(keyCount))

// save replaces the content of the mirrored buckets and of the mirror.
func (r stateRecords) save(tx *bbolt.Tx) error {
	for _, b := range mirroredBuckets {
		if err := b.DeletePrefix(tx, nil); err != nil {
			return err
		}
	}
	for _, key := range slices.Sorted(maps.Keys(r)) {
		i := slices.IndexFunc(mirroredBuckets, func(b mirroredBucket) bool { return b[0] == key[0] })
		if err := mirroredBuckets[i].Put(tx, []byte(key[1:]), []byte(r[key])); err != nil {
			return err
		}
	}
	return nil
}

// UpdateMirror rewrites the mirror if it differs, because version 0.3.0 has used the directory.
func (m *DB) UpdateMirror() error {
	records, mirror := make(stateRecords), make(stateRecords)
	err := m.db.View(func(tx *bbolt.Tx) error {
		for _, b := range mirroredBuckets {
			for key, value := range b.All(tx, nil, nil) {
				records[string(b.mirrorKey(key))] = string(value)
			}
		}
		for key, value := range bucketMirror.All(tx, nil, nil) {
			mirror[string(key)] = string(value)
		}
		return nil
	})
	records[mirroredCount] = records.count()
	if err != nil || maps.Equal(records, mirror) {
		return err
	}
	return m.commit(records.save)
}

// salvageState returns the state of the journal and the copysets from a corrupt database. Each key
// must be intact in one of its two places, and must not have two values.
func salvageState(old *kv.Remains) (stateRecords, error) {
	records := make(stateRecords)
	add := func(key, value []byte) error {
		if other, known := records[string(key)]; known && other != string(value) {
			return fmt.Errorf("%w: the two copies of key %x differ", chunk.ErrDamaged, key)
		}
		records[string(key)] = string(value)
		return nil
	}
	err := old.Each(bucketMirror, add)
	for _, b := range mirroredBuckets {
		err = errors.Join(err, old.Each(kv.Bucket(b), func(key, value []byte) error { return add(b.mirrorKey(key), value) }))
	}
	if err == nil && records[mirroredCount] != records.count() {
		err = fmt.Errorf("%w: both copies of the state of the copysets", chunk.ErrDamaged)
	}
	return records, err
}

// Sources returns the buckets that [DB.RestoreState] needs from a corrupt database.
func Sources() []kv.Bucket {
	buckets := []kv.Bucket{bucketMirror}
	for _, b := range mirroredBuckets {
		buckets = append(buckets, kv.Bucket(b))
	}
	return buckets
}

// RestoreState saves the state of the journal and the copysets from a corrupt database, and marks the
// disk as suspect. It returns that state.
func (m *DB) RestoreState(old *kv.Remains) (*Checkpoint, error) {
	records, err := salvageState(old)
	if err != nil {
		return nil, err
	}
	if err := m.commit(records.save); err != nil {
		return nil, err
	}
	saved, err := m.Load()
	if err != nil {
		return nil, err
	}
	return saved, m.SaveDamage(scrub.Summary{Suspect: true, Left: saved.Damage.Left})
}
