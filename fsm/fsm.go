// Package fsm stores the metadata of a cluster as a deterministic state machine on bbolt.
// It has no consensus, clock or randomness of its own. The same log always produces the same state,
// however it is split into batches.
//
// # Overview
//
// Paths name directories and volumes. Both get their IDs from one counter, and an ID is never
// reused. Data is written at the volume's current sequence number. [CreateSnapshot] freezes that
// number and advances to the next, [Recover] continues the volume from an older lineage of numbers,
// and [Clone] creates a volume whose reads fall through to a snapshot (see package chunk). None of
// them touches data. The leader finds the remaining work in the state ([State.Flattening],
// [State.Purges], [State.OldestTrash], [State.Swept]) and reports completion with a command, so no
// work is lost in a failover.
//
// A deleted volume stays in /RecycleBin until it expires. It is then purged: it loses its path, and
// its record is removed after its last chunk. A deleted snapshot keeps its name until its data is
// purged, and stays readable for clients that have it open.
//
// # Invariants
//
// [FSM.Check] verifies the following, and every test ends by calling it.
//
//   - A clone's parent snapshot exists and is not being deleted.
//   - A view spans at most chunk.MaxDepth volumes.
//   - A volume has one writer or any number of readers. The same holds for its reservations.
//   - A volume in the recycle bin has no attachments, no reservations, and only system snapshots. A
//     volume that is being purged has no snapshots at all.
//   - A hidden snapshot has at least one clone.
//   - [State.Purges] finds all garbage, and no view references that garbage.
//   - A path has at most one clone task and one recover task.
//   - Every copyset ID is in one range, and a volume's range belongs to its pool.
//   - All indexes and counts agree with the records (see index.go and rank.go).
//
// # Rules for commands
//
// A command validates its arguments, then existence, then ownership, then state. It returns an
// [*Error] only before it has changed anything, and that error names another user's object only as
// the command did. Commands are idempotent: repeating one that took effect returns the same result.
// Paths and names are only keys, and are never used as file names.
//
// Servers of different versions may apply the same log, so a new command, field or effect requires
// a new format (see format.go).
package fsm

import (
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"

	"go.etcd.io/bbolt"
)

// FSM is the state machine. It is safe for concurrent use, but only one goroutine at a time may
// call Apply or Restore.
type FSM struct {
	path    string
	applied atomic.Uint64
	taken   atomic.Pointer[Digest] // see Taken
	taking  sync.Mutex             // held while a digest is computed
	corrupt atomic.Pointer[error]  // see digestError
	decoded *copysetCache

	mu     sync.RWMutex // held for writing while db is replaced
	db     database
	closed bool
}

// LogEntry is a command and its position in the Raft log.
type LogEntry struct {
	Index uint64
	Data  []byte // see Encode
	Term  uint64 // Raft term, which with Index identifies the entry; 0 if unknown
}

// Result is the outcome of a command: the Value that the command documents, or an *Error. An entry
// that was already applied yields the zero Result. Any other error is fatal to the state machine.
type Result struct {
	Value any
	Err   error
}

// bootstrap writes the initial state of a new cluster.
func (s *State) bootstrap() {
	s.initFormat()
	s.setMeta(metaApplied, 0)
	s.makeDirectories(0)
}

// Apply applies entries and returns one Result for each. It skips entries up to Applied. The state
// is durable only after Close; until then the caller must retain the log.
//
// Apply stops at corruption or an unknown command, because the state would diverge from that of
// other servers. Every entry that it did not apply, which always includes the last, has the cause
// in its Result.
func (f *FSM) Apply(entries []LogEntry) []Result {
	f.mu.RLock()
	defer f.mu.RUnlock()
	results := make([]Result, len(entries))
	for next := 0; next < len(entries); {
		n, err := f.applyBatch(entries[next:], results[next:])
		if err != nil {
			for i := next; i < len(results); i++ {
				results[i] = Result{Err: fmt.Errorf("cannot apply the log to %s: %w", f.path, err)}
			}
			break
		}
		next += n
	}
	return results
}

// applyBatch applies entries in one transaction and returns how many it consumed. It stops early
// after an entry at which servers compare digests.
func (f *FSM) applyBatch(entries []LogEntry, results []Result) (n int, err error) {
	if err := f.digestError(); err != nil {
		return 0, err
	}

	defer f.recoverDamage(&err)
	applied, compare := f.applied.Load(), false
	err = f.db.Update(func(tx *bbolt.Tx) error {
		checked := newTransaction(tx)
		for ; n < len(entries) && !compare; n++ {
			e := entries[n]
			if e.Index <= applied {
				continue
			}
			c, err := decode(e.Data)
			if err != nil {
				return fmt.Errorf("entry %d: %w", e.Index, err)
			}
			s := &State{tx: tx, checked: checked, index: e.Index}
			results[n].Value, err = c.apply(s)
			if refusal := (*Error)(nil); err != nil && !errors.As(err, &refusal) {
				return fmt.Errorf("entry %d: %w", e.Index, err)
			}
			results[n].Err = err
			s.recordTerm(e.Term, applied)
			applied, compare = e.Index, s.compare
		}
		(&State{tx: tx, checked: checked}).setMeta(metaApplied, applied)
		return nil
	})
	if err != nil {
		return 0, err
	}
	f.applied.Store(applied)
	if compare {
		err = f.startDigest()
	}
	return n, err
}

// Applied returns the index of the last applied entry.
func (f *FSM) Applied() uint64 { return f.applied.Load() }

// View calls fn with a consistent read-only state and returns fn's error. The state is valid only
// until fn returns.
func (f *FSM) View(fn func(*State) error) (err error) {
	if err := f.digestError(); err != nil {
		return err
	}

	f.mu.RLock()
	defer f.mu.RUnlock()
	defer f.recoverDamage(&err)
	return f.db.View(func(tx *bbolt.Tx) error { return fn(&State{tx: tx, decoded: f.decoded}) })
}

// WriteTo writes a consistent copy of the state that includes every entry applied before the call.
// It does not block Apply.
func (f *FSM) WriteTo(w io.Writer) (n int64, err error) {
	err = f.View(func(s *State) error {
		n, err = s.tx.WriteTo(w)
		return err
	})
	return n, err
}
