// Package kv stores checksummed values in bbolt buckets, because bbolt does not detect corruption
// itself. A [bolt.Guard] checks the structure of each page before it is used.
//
// Each value ends with the little-endian CRC32C of its key and content. The CRC starts from the
// bucket's sequence number, which is derived from its name. A bucket has two more keys, before and
// after all others, so each range of keys lies between two that can be verified.
//
// Every result is verified, including the absence of a key: a key with a flipped bit is either out
// of order, or next to its original position. Corruption ends the transaction, so callers have no
// partial results to handle. [Salvage] reads what is left of a corrupt file.
package kv

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"iter"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/bolt"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A DB is a database that reports corruption in one place.
type DB struct {
	*bolt.DB
	// Corrupt, if set, receives the error of each transaction that has found corruption, and returns
	// the error for the caller.
	Corrupt func(error) error
}

// View calls fn in a read-only transaction.
func (db *DB) View(fn func(*bbolt.Tx) error) error { return db.report(db.DB.View(fn)) }

// Update calls fn in a read-write transaction, and commits if fn returns nil.
func (db *DB) Update(fn func(*bbolt.Tx) error) error { return db.report(db.DB.Update(fn)) }

func (db *DB) report(err error) error {
	if db.Corrupt != nil && errors.Is(err, chunk.ErrDamaged) {
		return db.Corrupt(err)
	}
	return err
}

// checkBatch is the number of keys that Check verifies in one transaction.
const checkBatch = 1024

// Check verifies all keys and values. It calls pause between transactions, and returns its error.
func (db *DB) Check(pause func() error) error {
	var names []string
	err := db.View(func(tx *bbolt.Tx) error {
		names = bolt.GuardOf(tx).Buckets()
		return nil
	})
	for _, name := range names {
		for from := firstKey; from != nil && err == nil; {
			err = db.View(func(tx *bbolt.Tx) error {
				from = Bucket(name).skip(tx, from, checkBatch)
				return nil
			})
			if err == nil {
				err = pause()
			}
		}
	}
	return err
}

// skip verifies up to n keys, and returns the next one or nil.
func (b Bucket) skip(tx *bbolt.Tx, from []byte, n int) []byte {
	for key := range b.All(tx, nil, from) {
		if n == 0 {
			return bytes.Clone(key)
		}
		n--
	}
	return nil
}

// Bucket is the name of a top-level bucket. A bucket that does not exist is empty. Keys must be
// longer than one byte and must not start with 16 bytes of 0xff. Keys and values that a method
// returns are valid until the transaction ends.
type Bucket string

var (
	castagnoli        = crc32.MakeTable(crc32.Castagnoli)
	firstKey, lastKey = []byte{0}, bytes.Repeat([]byte{0xff}, 16)
)

const checksumLen = 4

func (b Bucket) sequence() uint64 { return 1<<32 | uint64(crc32.Checksum([]byte(b), castagnoli)) }

func checksum(sequence uint64, key, value []byte) uint32 {
	return crc32.Update(crc32.Update(uint32(sequence), castagnoli, key), castagnoli, value)
}

// decode returns a stored value without its checksum, and reports whether that matches.
func decode(sequence uint64, key, stored []byte) (value []byte, intact bool) {
	n := len(stored) - checksumLen
	if n < 0 || binary.LittleEndian.Uint32(stored[n:]) != checksum(sequence, key, stored[:n]) {
		return nil, false
	}
	return stored[:n:n], true
}

// Abort ends the transaction because a key is corrupt or missing.
func (b Bucket) Abort(key []byte) {
	panic(fmt.Errorf("%w: key %x in bucket %s", chunk.ErrDamaged, key, string(b)))
}

// verify returns a stored value without its checksum.
func (b Bucket) verify(bucket *bbolt.Bucket, key, stored []byte) []byte {
	value, intact := decode(bucket.Sequence(), key, stored)
	if !intact {
		b.Abort(key)
	}
	return value
}

// open returns the bucket after a [bolt.Guard.Path], or nil if it does not exist.
func (b Bucket) open(tx *bbolt.Tx, key []byte, neighbors bool) *bbolt.Bucket {
	guard := bolt.GuardOf(tx)
	guard.Path(string(b), key, neighbors)
	if bucket := tx.Bucket([]byte(b)); bucket != nil {
		return bucket
	}
	for _, name := range guard.Buckets() { // one of them may be b with a flipped bit
		if other := tx.Bucket([]byte(name)); other != nil && other.Sequence() != Bucket(name).sequence() {
			panic(fmt.Errorf("%w: name of bucket %q", chunk.ErrDamaged, name))
		}
	}
	return nil
}

// Get returns the value of key, or nil if there is none.
func (b Bucket) Get(tx *bbolt.Tx, key []byte) []byte {
	bucket := b.open(tx, key, false)
	if bucket == nil {
		return nil
	}
	if stored := bucket.Get(key); stored != nil {
		return b.verify(bucket, key, stored)
	}
	b.seek(tx, key)
	return nil
}

// Has reports whether a key exists.
func (b Bucket) Has(tx *bbolt.Tx, key []byte) bool { return b.Get(tx, key) != nil }

// Put stores value, to which it may append.
func (b Bucket) Put(tx *bbolt.Tx, key, value []byte) error {
	b.Get(tx, key) // a change must not hide a corrupt key
	if bucket := tx.Bucket([]byte(b)); bucket != nil {
		return put(bucket, key, value)
	}
	bucket, err := tx.CreateBucket([]byte(b))
	if err != nil {
		return err
	}
	return errors.Join(bucket.SetSequence(b.sequence()), put(bucket, firstKey, nil), put(bucket, lastKey, nil), put(bucket, key, value))
}

// Isolate creates the bucket if necessary, and gives it a page of its own. bbolt otherwise stores a small bucket in the
// page that lists the buckets, where it can be lost together with its second copy.
func (b Bucket) Isolate(tx *bbolt.Tx) error {
	if len(b.Get(tx, lastKey)) > 0 {
		return nil
	}
	return b.Put(tx, lastKey, make([]byte, tx.DB().Info().PageSize/4)) // the limit for a small bucket
}

func put(bucket *bbolt.Bucket, key, value []byte) error {
	return bucket.Put(key, binary.LittleEndian.AppendUint32(value, checksum(bucket.Sequence(), key, value)))
}

// Delete removes a key if it exists.
func (b Bucket) Delete(tx *bbolt.Tx, key []byte) error {
	if !b.Has(tx, key) {
		return nil
	}
	return b.open(tx, key, true).Delete(key)
}

// seek returns a cursor at the first key that is not less than from, with that key and its value.
// It verifies the keys on both sides of from. The cursor is nil if the bucket does not exist.
func (b Bucket) seek(tx *bbolt.Tx, from []byte) (cursor *bbolt.Cursor, key, value []byte) {
	bucket := b.open(tx, from, true)
	if bucket == nil {
		return nil, nil, nil
	}
	cursor = bucket.Cursor()
	key, stored := cursor.Seek(from)
	value = b.verify(bucket, key, stored)
	if bytes.Equal(key, firstKey) {
		return cursor, key, value
	}
	// Prev also returns nil for a leaf whose keys this transaction has deleted.
	if previous, stored := cursor.Prev(); previous != nil || !tx.Writable() {
		b.verify(bucket, previous, stored)
	}
	cursor.Seek(from)
	return cursor, key, value
}

// All iterates in order over the keys that have the prefix and are not less than from, with their
// values. from must not be less than prefix.
func (b Bucket) All(tx *bbolt.Tx, prefix, from []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		cursor, key, value := b.seek(tx, from)
		for cursor != nil && !bytes.Equal(key, lastKey) {
			if !bytes.Equal(key, firstKey) && (!bytes.HasPrefix(key, prefix) || !yield(key, value)) {
				return
			}
			bolt.GuardOf(tx).Path(string(b), key, true)
			next, stored := cursor.Next()
			key, value = next, b.verify(cursor.Bucket(), next, stored)
		}
	}
}

// HasPrefix reports whether any key has the prefix.
func (b Bucket) HasPrefix(tx *bbolt.Tx, prefix []byte) bool {
	for range b.All(tx, prefix, prefix) {
		return true
	}
	return false
}

// DeletePrefix removes the keys that have the prefix.
func (b Bucket) DeletePrefix(tx *bbolt.Tx, prefix []byte) error {
	var keys [][]byte
	for key := range b.All(tx, prefix, prefix) {
		keys = append(keys, bytes.Clone(key))
	}
	for _, key := range keys {
		if err := b.Delete(tx, key); err != nil {
			return err
		}
	}
	return nil
}
