package fsm

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"math"
	"math/bits"
	"slices"

	"go.etcd.io/bbolt"
)

// From format 11 on, each value in the file ends with a checksum:
//
//	value | u32 CRC32C of the bucket's name, the key's length, the key and the value
//
// An older version of a record has a valid checksum too, and a lost record has none to fail. So each bucket also
// stores the sum of its checksums, which a walk over the entire bucket verifies. The sum is the lower half of bbolt's
// sequence number, which is stored with the bucket's name and not in the bucket's pages.
//
// The format record has no checksum, because older versions must be able to read that the file is too new for them.
// Instead, the upper half of the meta bucket's sequence number repeats the format. It is 0 before format 11.
const (
	checksumFormat = 11
	checksumLen    = crc32.Size
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func (b *bucket) checksum(key, value []byte) uint32 {
	sum := crc32.Update(b.seed+uint32(len(key)), castagnoli, key)
	return crc32.Update(sum, castagnoli, value)
}

// hasChecksum reports whether the value under a key is stored with a checksum.
func (b *bucket) hasChecksum(key []byte) bool {
	isFormat := b.name == bucketMeta && bytes.Equal(key, keyFormat)
	return b.tx.format >= checksumFormat && !isFormat
}

// pack returns the stored form of a value, and its checksum or 0.
func (b *bucket) pack(key, value []byte) (stored []byte, sum uint32) {
	if !b.hasChecksum(key) {
		return value, 0
	}
	sum = b.checksum(key, value)
	stored = append(make([]byte, 0, len(value)+checksumLen), value...)
	return binary.BigEndian.AppendUint32(stored, sum), sum
}

// unpack is the inverse of pack. It panics if the record is damaged. It accepts the nil key of an exhausted cursor.
func (b *bucket) unpack(key, stored []byte) (value []byte, sum uint32) {
	if key == nil || !b.hasChecksum(key) {
		return stored, 0
	}
	end := len(stored) - checksumLen
	if end < 0 {
		panic(damagef("record %.64q in bucket %q has no checksum", key, b.name))
	}

	value, sum = stored[:end:end], binary.BigEndian.Uint32(stored[end:])
	if sum != b.checksum(key, value) {
		panic(damagef("record %.64q in bucket %q has a wrong checksum", key, b.name))
	}
	return value, sum
}

// sum returns the stored sum of the bucket's checksums.
func (b *bucket) sum() uint32 { return uint32(b.raw.Sequence()) }

// addToSum changes the sum of the bucket's checksums, modulo 2^32.
func (b *bucket) addToSum(delta uint32) {
	must(b.raw.SetSequence(b.raw.Sequence()&^math.MaxUint32 | uint64(b.sum()+delta)))
}

// formatCopy returns the number that accompanies a format in the meta bucket's sequence number.
func formatCopy(format uint64) uint64 {
	if format < checksumFormat {
		return 0
	}
	return format
}

// formatIsFlipped reports whether a format differs from its copy in one bit. Such a file is damaged, even if it
// seems to be from a newer version.
func formatIsFlipped(meta *bbolt.Bucket, format uint64) bool {
	copied := meta.Sequence() >> 32
	return copied != 0 && bits.OnesCount64(copied^format) == 1
}

// readFormat returns the format of a file that this version has opened. It panics if the format record is damaged.
func (t *transaction) readFormat() uint64 {
	meta := t.bucket(bucketMeta)
	t.guard.Path(bucketMeta, keyFormat, false)
	stored := meta.raw.Get(keyFormat)
	if len(stored) != len(number(Format)) {
		panic(damagef("the format record is missing or has a wrong length"))
	}

	format, copied := fromNumber(stored), meta.raw.Sequence()>>32
	if format < oldestFormat || copied != formatCopy(format) {
		panic(damagef("the format is %d, and its copy is %d", format, copied))
	}
	return format
}

// setFormat raises the format, and gives the file its buckets. It converts all records if the new format is the first with checksums.
func (t *transaction) setFormat(format uint64) {
	before, kept := t.format, bucketsOf(format)
	t.format = format
	for _, name := range bucketsOf(before) {
		switch {
		case !slices.Contains(kept, name):
			t.dropBucket(name)
		case before < checksumFormat && format >= checksumFormat:
			t.bucket(name).addChecksums()
		}
	}
	must(createBuckets(t.raw, format))

	meta := t.bucket(bucketMeta)
	must(meta.put(keyFormat, []byte(number(format))))
	must(meta.raw.SetSequence(formatCopy(format)<<32 | uint64(meta.sum())))
}

// addChecksums converts a bucket whose records have no checksums.
func (b *bucket) addChecksums() {
	c := b.cursor()
	for key, value := c.rawSeek(nil); key != nil; key, value = c.rawNext() {
		stored, sum := b.pack(key, value)
		must(b.raw.Put(key, stored))
		b.addToSum(sum)
		b.growth += int64(len(stored) - len(value))
		c.rawSeek(key) // a Put invalidates bbolt's cursors
	}
}
