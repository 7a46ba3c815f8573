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

func (b mirroredBucket) Delete(tx *bbolt.Tx, key []byte) error {
	return errors.Join(bucketMirror.Delete(tx, b.mirrorKey(key)), kv.Bucket(b).Delete(tx, key))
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

var (
	mirroredCount = string(bucketJournal.mirrorKey(keyCount))
	mirroredState = string(bucketJournal.mirrorKey(keyState))
)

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

// readOriginal returns the content of the mirrored buckets.
func readOriginal(tx *bbolt.Tx) stateRecords {
	records := make(stateRecords)
	for _, b := range mirroredBuckets {
		for key, value := range b.All(tx, nil, nil) {
			records[string(b.mirrorKey(key))] = string(value)
		}
	}
	return records
}

// UpdateMirror compares the two copies. If the drive has lost a write to either, it reports corruption. If they
// differ because version 0.3.0 has used the directory, it rewrites the mirror.
func (m *DB) UpdateMirror() error {
	var original stateRecords
	mirror := make(stateRecords)
	err := m.db.View(func(tx *bbolt.Tx) error {
		original = readOriginal(tx)
		for key, value := range bucketMirror.All(tx, nil, nil) {
			mirror[string(key)] = string(value)
		}
		if showLostWrite(original, mirror) {
			return fmt.Errorf("%w: %s has an outdated page", chunk.ErrDamaged, m.name)
		}
		return nil
	})
	if err != nil {
		return err
	}

	original[mirroredCount] = original.count()
	if maps.Equal(original, mirror) {
		return nil
	}
	return m.commit(original.save)
}

// showLostWrite reports whether the two copies are in a state that no version leaves on an honest drive.
func showLostWrite(original, mirror stateRecords) bool {
	if original.revision().number == 0 { // version 0.3.0 may have left the mirror behind, but never ahead
		position := func(r stateRecords) string { return r[mirroredState][:min(digestOffset, len(r[mirroredState]))] }
		return isNewer(position(mirror), position(original))
	}
	sameState := original[mirroredState] == mirror[mirroredState]
	return !sameState || !original.matchesDigest() || !mirror.matchesDigest()
}
