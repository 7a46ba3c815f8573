package fsm

import (
	"math"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm/internal/btree"
)

// State is a consistent view of the metadata. Its methods are the queries, which are defined beside
// the records that they return and fail with an *Error. A State must not be used after the function
// that received it returns.
type State struct {
	tx       *bbolt.Tx
	checked  *transaction  // wraps tx; see transaction
	roots    *bucketRoots  // the root pages that the buckets of tx must have; nil skips that check
	tree     *btree.Tree   // the index; nil while the state is being loaded
	trial    *Trial        // used instead of tx and tree if not nil
	decoded  *copysetCache // nil unless the State is a read-only view
	receipts *receiptIndex // nil while the state is being loaded or checked
	index    uint64        // log index of the command being applied
	trash    *recordBudget // see trashBudget
	compare  bool          // set by a command after which servers compare digests

	refusedStep *RefusedStep // the last one of the command being applied

	hasClientKey bool // the command being applied has an idempotency key that is not automatic; see repeat.go
}

// transaction returns the checked form of s.tx.
func (s *State) transaction() *transaction {
	if s.checked == nil {
		s.checked = newTransaction(s.tx, s.roots)
	}
	return s.checked
}

// Root is the superuser. The cluster's own queries run as Root.
const Root = chunk.RootUser

// Page selects a range of a list.
type Page struct {
	Offset, Limit int
}

// skip returns the page that begins n entries later.
func (p Page) skip(n int) Page {
	p.Offset = min(p.Offset, math.MaxInt-n) + n
	return p
}

// PageOf returns the part of a list that a page selects.
func PageOf[T any](list []T, p Page) []T {
	rest := list[min(p.Offset, len(list)):]
	return rest[:min(p.Limit, len(rest))]
}

// owns reports whether user has the rights of owner.
func owns(user, owner string) bool { return user == owner || user == Root }

// Keys of the global numbers in the meta bucket, other than the counters.
const (
	metaApplied = "applied" // index of the last entry applied
	metaSwept   = "swept"   // see Sweep
	metaRevived = "revived" // see Revive
	metaClock   = "clock"   // see Tick
	metaTicked  = "ticked"  // Tick.Time of the last Tick
	metaTerm    = "term"    // term of the last applied entry; see history.go

	metaAccepted = "accepted" // see AcceptedRevival
	metaPromised = "promised" // see Promised
	metaLimited  = "limited"  // see Limited

	metaLoss      = "loss"   // the attachment ID that the last AcceptLoss allocated
	metaOlder     = "older"  // 1 after an AcceptOlderBlocks
	metaUsesPools = "pooled" // see UsesPools
)

// meta returns a global number, or 0 if it was never set.
func (s *State) meta(key string) uint64 {
	if data := s.bucket(bucketMeta).Get([]byte(key)); data != nil {
		return fromNumber(data)
	}
	return 0
}

func (s *State) setMeta(key string, n uint64) {
	must(s.bucket(bucketMeta).Put([]byte(key), []byte(number(n))))
}

// putMeta stores a value other than a number in the bucket meta. [lookUp] reads it.
func putMeta[T any](s *State, key []byte, value T) {
	must(s.bucket(bucketMeta).Put(key, marshal(&value, s.Format())))
}
