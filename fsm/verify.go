package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// verify reads every record and index entry, and panics with chunk.ErrDamaged if one is corrupt. From format 11 on, it also finds
// records that are lost or outdated.
//
// Unlike [FSM.Check], it ignores the invariants. A bug violates those on all servers alike, so all would stop, and a
// rebuild would not help.
func (s *State) verify() {
	s.verifyBuckets()
	if s.Format() < checksumFormat {
		s.verifyWithoutChecksums()
	}
	if s.tree != nil {
		s.walkIndex(func(_, _ []byte) {})
	}
}

// verifyBuckets verifies all pages, checksums and sums.
func (s *State) verifyBuckets() {
	for _, b := range s.transaction().allBuckets() {
		b.walk(func(_, _ []byte) {})
	}
}

// allBuckets returns the buckets of the file in the order of their names, which it verifies.
func (t *transaction) allBuckets() (all []*bucket) {
	buckets := bucketsOf(t.format)
	for _, name := range t.guard.Buckets() {
		if !slices.Contains(buckets, name) {
			panic(damagef("bucket %.64q is unknown", name))
		}
		all = append(all, t.bucket(name))
	}

	incomplete := len(all) < len(buckets)
	if incomplete && t.format >= checksumFormat { // older versions created fewer buckets
		panic(damagef("the state has only %d of %d buckets", len(all), len(buckets)))
	}
	return all
}

// verifyWithoutChecksums finds obvious damage in the records that locate the volumes' data and decide about purges.
// All releases have their buckets.
func (s *State) verifyWithoutChecksums() {
	verifyKeys[Directory](s)
	verifyKeys[Volume](s)
	verifyKeys[Snapshot](s)
	verifyKeys[Attachment](s)
	verifyKeys[Chunkserver](s)
	verifyKeys[pool](s)
	verifyKeys[copyset](s)
	for _, id := range s.storedEntries(bySeq, "") {
		indexed[Snapshot](s, id)
	}
}

// verifyKeys verifies that each record of a type can be decoded, and is stored under its own key.
func verifyKeys[R record](s *State) {
	var r R
	s.transaction().bucket(r.table()).walk(func(key, data []byte) {
		if !bytes.Equal(parse[R](data).key(), key) {
			panic(damagef("record %.64q in bucket %q belongs under another key", key, r.table()))
		}
	})
}

// recoverDamage must be deferred around a transaction. If the code has panicked and the state is damaged, it sets
// *err and ends the panic. A panic on a sound state is a bug, and continues.
//
// A read does not notice an outdated page, or a changed value before format 11. Such a record can contradict the
// others, and cause a nil dereference, for example.
func (f *FSM) recoverDamage(err *error) {
	cause := recover()
	if cause == nil {
		return
	}

	found := f.db.view(func(s *State) error {
		c := checker{State: s}
		c.verify()
		if c.Format() < checksumFormat {
			c.run(c.invariants)
		}
		return c.result()
	})
	if !errors.Is(found, chunk.ErrDamaged) {
		panic(cause)
	}
	*err = fmt.Errorf("%w (found after the panic %q)", found, fmt.Sprint(cause))
}
