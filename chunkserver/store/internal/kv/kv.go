// Package kv stores checksummed values in bbolt buckets, because bbolt does not detect corruption
// itself. A [bolt.Guard] checks the structure of each page before it is used.
//
// Each value ends with the little-endian CRC32C of its key and content. The CRC starts from the
// bucket's sequence number, which is derived from its name. A bucket has two more keys, before and
// after all others, so each range of keys lies between two that can be verified. The buckets that
// the first versions of format 7 created have sequence number 0 and lack those keys.
package kv

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"iter"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/bolt"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Bucket is the name of a top-level bucket. A bucket that does not exist is empty. Keys must be
// longer than one byte and must not start with 16 bytes of 0xff.
type Bucket string

var (
	castagnoli        = crc32.MakeTable(crc32.Castagnoli)
	firstKey, lastKey = []byte{0}, bytes.Repeat([]byte{0xff}, 16)
)

func (b Bucket) sequence() uint64 { return 1<<32 | uint64(crc32.Checksum([]byte(b), castagnoli)) }

func checksum(bucket *bbolt.Bucket, key, value []byte) uint32 {
	return crc32.Update(crc32.Update(uint32(bucket.Sequence()), castagnoli, key), castagnoli, value)
}

// Verify returns an error if the name of a bucket is corrupt, which would make it appear empty. All
// other pages are checked when they are used.
func Verify(tx *bbolt.Tx) error {
	for _, name := range bolt.GuardOf(tx).Buckets() {
		if n := tx.Bucket([]byte(name)).Sequence(); n != 0 && n != Bucket(name).sequence() {
			return fmt.Errorf("%w: name of bucket %q of the index", chunk.ErrDamaged, name)
		}
	}
	return nil
}

// open returns the bucket, or nil, after a [bolt.Guard.Path].
func (b Bucket) open(tx *bbolt.Tx, key []byte, neighbors bool) *bbolt.Bucket {
	bolt.GuardOf(tx).Path(string(b), key, neighbors)
	return tx.Bucket([]byte(b))
}

// Put stores value, to which it may append.
func (b Bucket) Put(tx *bbolt.Tx, key, value []byte) (err error) {
	bucket := b.open(tx, key, false)
	if bucket == nil {
		if bucket, err = tx.CreateBucket([]byte(b)); err != nil {
			return err
		}
		err = errors.Join(bucket.SetSequence(b.sequence()), put(bucket, firstKey, nil), put(bucket, lastKey, nil))
	}
	return cmp.Or(err, put(bucket, key, value))
}

func put(bucket *bbolt.Bucket, key, value []byte) error {
	return bucket.Put(key, binary.LittleEndian.AppendUint32(value, checksum(bucket, key, value)))
}

// Delete removes a key if it exists.
func (b Bucket) Delete(tx *bbolt.Tx, key []byte) error {
	if bucket := b.open(tx, key, false); bucket != nil && bucket.Get(key) != nil {
		return b.open(tx, key, true).Delete(key)
	}
	return nil
}

// Get returns the value of key, or nil if there is none. The value is valid until tx ends. A key
// with a flipped bit is not found.
func (b Bucket) Get(tx *bbolt.Tx, key []byte) ([]byte, error) {
	bucket := b.open(tx, key, false)
	if bucket == nil {
		return nil, nil
	}
	if stored := bucket.Get(key); stored != nil {
		return b.verify(bucket, key, stored)
	}
	return nil, nil
}

// Has reports whether a key exists, even if its value is corrupt.
func (b Bucket) Has(tx *bbolt.Tx, key []byte) bool {
	bucket := b.open(tx, key, false)
	return bucket != nil && bucket.Get(key) != nil
}

// Each calls fn in order for the intact keys that have the prefix and are not less than from, until
// fn returns false. from must not be less than prefix. The error reports that a key may have been
// skipped, because a key in the range or next to it is corrupt.
func (b Bucket) Each(tx *bbolt.Tx, prefix, from []byte, fn func(key, value []byte) bool) (err error) {
	bucket := b.open(tx, from, true)
	if bucket == nil {
		return nil
	}
	bound := func(key, stored []byte) {
		if key != nil || bucket.Sequence() != 0 {
			_, failed := b.verify(bucket, key, stored)
			err = cmp.Or(err, failed)
		}
	}
	cursor := bucket.Cursor()
	if key, _ := cursor.Seek(from); !bytes.Equal(key, firstKey) {
		// Prev also returns nil for a leaf whose keys this transaction has deleted.
		if key, stored := cursor.Prev(); key != nil || !tx.Writable() {
			bound(key, stored)
		}
	}
	for key, stored := range b.scan(tx, bucket, from) {
		if bytes.Equal(key, lastKey) || !bytes.Equal(key, firstKey) && !bytes.HasPrefix(key, prefix) {
			bound(key, stored)
			return err
		}
		value, failed := b.verify(bucket, key, stored)
		if err = cmp.Or(err, failed); failed == nil && !bytes.Equal(key, firstKey) && !fn(key, value) {
			return err
		}
	}
	bound(nil, nil)
	return err
}

// Keys is like Each for keys alone. It verifies no checksum, so a key may be corrupt.
func (b Bucket) Keys(tx *bbolt.Tx, prefix, from []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for key := range b.scan(tx, b.open(tx, from, true), from) {
			if len(key) > len(firstKey) && (bytes.Equal(key, lastKey) || !bytes.HasPrefix(key, prefix) || !yield(key)) {
				return
			}
		}
	}
}

// scan iterates over the keys that are not less than from, with their stored values. bucket is the
// result of open for from and its neighbors.
func (b Bucket) scan(tx *bbolt.Tx, bucket *bbolt.Bucket, from []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, stored []byte) bool) {
		if bucket == nil {
			return
		}
		guard, cursor := bolt.GuardOf(tx), bucket.Cursor()
		for key, stored := cursor.Seek(from); key != nil && yield(key, stored); key, stored = cursor.Next() {
			guard.Path(string(b), key, true)
		}
	}
}

func (b Bucket) verify(bucket *bbolt.Bucket, key, stored []byte) ([]byte, error) {
	n := len(stored) - 4
	if n < 0 || binary.LittleEndian.Uint32(stored[n:]) != checksum(bucket, key, stored[:n]) {
		return nil, b.Damaged(key)
	}
	return stored[:n:n], nil
}

// Damaged returns the error for a key whose value is corrupt or missing.
func (b Bucket) Damaged(key []byte) error {
	return fmt.Errorf("%w: key %x in bucket %s of the index", chunk.ErrDamaged, key, string(b))
}
