package metadb

import (
	"encoding/binary"
	"hash/crc32"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
)

// If a drive loses the write of a page, that page keeps older values, whose checksums are valid. Two fields at the
// end of keyState show which copy of the mirrored buckets is current:
//
//   - The number grows with each change that a store must not forget.
//   - The digest covers all copysets and tokens, which can be in other pages than keyState.
//
// Versions up to 0.7.0 ignore both fields, and set them to 0 with each checkpoint. So they never leave an outdated digest.
const (
	stateLen     = 40
	digestOffset = 32
	numberOffset = 36
)

// A revision is the number and the digest of one state.
type revision struct{ number, digest uint32 }

// revisionOf returns the revision in a value of keyState. Its number is 0 if there is none.
func revisionOf(state []byte) revision {
	if len(state) != stateLen {
		return revision{}
	}
	return revision{binary.LittleEndian.Uint32(state[numberOffset:]), binary.LittleEndian.Uint32(state[digestOffset:])}
}

// in returns a value of keyState with r as its revision.
func (r revision) in(state []byte) []byte {
	state = slices.Clone(state[:digestOffset])
	return binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(state, r.digest), r.number)
}

// digestOf returns the share of one record in the digest, which is the sum of all shares.
func digestOf(mirrorKey, value []byte) uint32 {
	return crc32.Update(crc32.ChecksumIEEE(mirrorKey), crc32.IEEETable, value)
}

// nextRevision returns the revision for the changes of a transaction. The caller must make its changes of copysets and
// tokens through the result, and then save the result in keyState.
func nextRevision(tx *bbolt.Tx) *revision {
	r := revisionOf(kv.Bucket(bucketJournal).Get(tx, keyState))
	if r.number == 0 {
		r.digest = readOriginal(tx).digest()
	}
	r.number++
	return &r
}

// put stores a copyset or a token. It skips an unchanged one, because a page that is not written cannot be lost.
func (r *revision) put(tx *bbolt.Tx, b mirroredBucket, key, value []byte) error {
	old := kv.Bucket(b).Get(tx, key)
	if slices.Equal(old, value) {
		return nil
	}

	if old != nil {
		r.digest -= digestOf(b.mirrorKey(key), old)
	}
	r.digest += digestOf(b.mirrorKey(key), value)
	return b.Put(tx, key, value)
}

// delete deletes a token, if it was saved.
func (r *revision) delete(tx *bbolt.Tx, b mirroredBucket, key []byte) error {
	old := kv.Bucket(b).Get(tx, key)
	if old == nil {
		return nil
	}

	r.digest -= digestOf(b.mirrorKey(key), old)
	return b.Delete(tx, key)
}

// deletePrefix deletes copysets or tokens.
func (r *revision) deletePrefix(tx *bbolt.Tx, b mirroredBucket, prefix []byte) error {
	for key, old := range b.All(tx, prefix, prefix) {
		r.digest -= digestOf(b.mirrorKey(key), old)
	}
	return b.DeletePrefix(tx, prefix)
}

// renumber gives the state a new number, in a transaction that is no checkpoint.
func renumber(tx *bbolt.Tx) error {
	state := kv.Bucket(bucketJournal).Get(tx, keyState)
	if revisionOf(state).number == 0 { // a number would make the witnesses from before an older version valid again
		return nil
	}
	return bucketJournal.Put(tx, keyState, nextRevision(tx).in(state))
}

// digest returns the digest of the copysets and tokens.
func (r stateRecords) digest() (sum uint32) {
	for key, value := range r {
		if key[0] != bucketJournal[0] {
			sum += digestOf([]byte(key), []byte(value))
		}
	}
	return sum
}

func (r stateRecords) revision() revision { return revisionOf([]byte(r[mirroredState])) }

// matchesDigest reports whether the copysets and tokens match the digest in keyState, or there is none.
func (r stateRecords) matchesDigest() bool {
	saved := r.revision()
	return saved.number == 0 || saved.digest == r.digest()
}

// isNewer compares two values of keyState, of a copyset or of a token. Each is a list of u64 that begins with those
// that never decrease. An empty value is the oldest.
func isNewer(a, b string) bool {
	fields := func(value string) (list []uint64) {
		for rest := []byte(value); len(rest) >= 8; rest = rest[8:] {
			list = append(list, binary.LittleEndian.Uint64(rest))
		}
		return list
	}
	return slices.Compare(fields(a), fields(b)) > 0
}
