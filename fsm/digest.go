package fsm

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"hash"

	"github.com/localsnap/localsnap/chunkserver/bolt"
)

// comparePeriod is the interval at which servers compare their states, in microseconds of the
// cluster clock. Each server hashes its state after the first Tick of a period, and after an Upgrade.
const comparePeriod = 10 * 60 * 1_000_000

// Digest is a hash of the entire state, except for the messages that a server words itself (wording.go).
// It is equal on all servers that have applied the same entries.
type Digest struct {
	Index uint64 // last applied entry
	Sum   string
}

// Digest computes the digest of the current state.
func (f *FSM) Digest() (d Digest, err error) {
	err = f.View(func(s *State) error { d = s.digest(); return nil })
	return d, err
}

// Taken returns the latest digest computed for comparison between servers, or the zero Digest if
// there is none yet.
func (f *FSM) Taken() Digest {
	if d := f.taken.Load(); d != nil {
		return *d
	}
	return Digest{}
}

// startDigest verifies and hashes the current state in the background. It does nothing while an earlier digest
// is being computed, because a replayed log may contain many ticks.
func (f *FSM) startDigest() error {
	if !f.taking.TryLock() {
		return nil
	}
	db := f.db
	tx, err := db.Begin(false)
	if err != nil {
		f.taking.Unlock()
		return err
	}

	// Apply calls this right after its commit, so no later commit can have replaced the tree of tx.
	s := &State{tx: tx, tree: db.index.at(tx.ID()).tree}
	go func() {
		defer f.taking.Unlock()
		err := bolt.Try(f.path, func() error {
			defer tx.Rollback()
			if err := db.verify(context.Background(), s); err != nil {
				return err
			}
			d := s.digest()
			f.taken.Store(&d)
			return nil
		})
		if err != nil {
			f.failed.Store(&err)
		}
	}()
	return nil
}

func (s *State) digest() Digest {
	all := s.hashRecords()
	if !s.storesIndex() {
		s.walkIndex(func(key, value []byte) {
			add(all, key)
			add(all, value)
		})
	}
	return Digest{Index: s.meta(metaApplied), Sum: hex.EncodeToString(all.Sum(nil))}
}

// hashRecords returns the hash of all buckets.
func (s *State) hashRecords() hash.Hash {
	all := sha256.New()
	// Buckets are hashed in name order. Empty ones are skipped, because servers of different
	// versions create different buckets.
	for _, b := range s.transaction().allBuckets() {
		named := false
		b.walk(func(key, value []byte) {
			if !named {
				add(all, []byte(b.name))
				named = true
			}
			add(all, key)
			add(all, withoutWording(b.name, key, value))
		})
	}
	return all
}

// add hashes p with a length prefix, so that adjacent values are unambiguous.
func add(all hash.Hash, p []byte) {
	var length [8]byte
	binary.BigEndian.PutUint64(length[:], uint64(len(p)))
	all.Write(length[:])
	all.Write(p)
}
