// Package kv stores checksummed values in bbolt buckets, because bbolt does not detect corruption
// itself. Each value ends with the little-endian CRC32C of its key and content.
package kv

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"iter"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Bucket is the name of a top-level bucket. A bucket that does not exist is empty.
type Bucket string

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func checksum(key, value []byte) uint32 {
	return crc32.Update(crc32.Checksum(key, castagnoli), castagnoli, value)
}

// Put stores value, to which it may append.
func (b Bucket) Put(tx *bbolt.Tx, key, value []byte) error {
	bucket, err := tx.CreateBucketIfNotExists([]byte(b))
	if err != nil {
		return err
	}
	return bucket.Put(key, binary.LittleEndian.AppendUint32(value, checksum(key, value)))
}

// Delete removes a key if it exists.
func (b Bucket) Delete(tx *bbolt.Tx, key []byte) error {
	if bucket := tx.Bucket([]byte(b)); bucket != nil {
		return bucket.Delete(key)
	}
	return nil
}

// Get returns the value of key, or nil if there is none. The value is valid until tx ends.
func (b Bucket) Get(tx *bbolt.Tx, key []byte) ([]byte, error) {
	bucket := tx.Bucket([]byte(b))
	if bucket == nil {
		return nil, nil
	}
	if stored := bucket.Get(key); stored != nil {
		return b.verify(key, stored)
	}
	return nil, nil
}

// Each calls fn in order for the keys that have the prefix and are not less than from, until fn
// returns false. from must not be less than prefix.
func (b Bucket) Each(tx *bbolt.Tx, prefix, from []byte, fn func(key, value []byte) bool) error {
	bucket := tx.Bucket([]byte(b))
	if bucket == nil {
		return nil
	}
	cursor := bucket.Cursor()
	for key, stored := cursor.Seek(from); key != nil && bytes.HasPrefix(key, prefix); key, stored = cursor.Next() {
		value, err := b.verify(key, stored)
		if err != nil || !fn(key, value) {
			return err
		}
	}
	return nil
}

// Keys is like Each for keys alone. It verifies nothing, so a key may be corrupt.
func (b Bucket) Keys(tx *bbolt.Tx, prefix, from []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		if bucket := tx.Bucket([]byte(b)); bucket != nil {
			cursor := bucket.Cursor()
			for key, _ := cursor.Seek(from); key != nil && bytes.HasPrefix(key, prefix) && yield(key); {
				key, _ = cursor.Next()
			}
		}
	}
}

// Has reports whether a key exists, even if its value is corrupt.
func (b Bucket) Has(tx *bbolt.Tx, key []byte) bool {
	bucket := tx.Bucket([]byte(b))
	return bucket != nil && bucket.Get(key) != nil
}

func (b Bucket) verify(key, stored []byte) ([]byte, error) {
	n := len(stored) - 4
	if n < 0 || binary.LittleEndian.Uint32(stored[n:]) != checksum(key, stored[:n]) {
		return nil, b.Damaged(key)
	}
	return stored[:n:n], nil
}

// Damaged returns the error for a key whose value is corrupt or missing.
func (b Bucket) Damaged(key []byte) error {
	return fmt.Errorf("%w: key %x in bucket %s of the index", chunk.ErrDamaged, key, string(b))
}
