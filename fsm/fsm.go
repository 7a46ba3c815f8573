package fsm

import (
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/bbolt"
)

// FSM is the state machine. It is safe for concurrent use, but only one goroutine at a time may
// call Apply or Restore.
type FSM struct {
	path       string
	applied    atomic.Uint64
	used       atomic.Uint64          // see UsedBytes
	taken      atomic.Pointer[Digest] // see Taken
	taking     sync.Mutex             // held while a digest is computed
	corrupt    atomic.Pointer[error]  // see digestError
	decoded    *copysetCache
	backupSize *backupSizeCache

	observe                       *func(command string, took time.Duration) // see TimeCommands; a pointer keeps FSM comparable
	commandAccesses, viewAccesses atomic.Uint64                             // see Accesses

	mu       sync.RWMutex // held for writing while db is replaced
	db       database
	receipts *receiptIndex // of db
	closed   bool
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
		checked.progress = &f.commandAccesses
		defer checked.reportAccesses()
		for ; n < len(entries) && !compare; n++ {
			e := entries[n]
			if e.Index <= applied {
				continue
			}
			c, err := decode(e.Data)
			if err != nil {
				return fmt.Errorf("entry %d: %w", e.Index, err)
			}
			s := &State{tx: tx, checked: checked, receipts: f.receipts, index: e.Index}
			results[n].Value, err = f.applyTimed(c, s)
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
	f.noteSize()
	if compare {
		err = f.startDigest()
	}
	return n, err
}

// noteSize updates UsedBytes after a commit. Only the commit allocates pages, so the size needs a transaction of its own.
func (f *FSM) noteSize() {
	_ = f.db.View(func(tx *bbolt.Tx) error { // a damaged state fails its next access too
		free := int64(f.db.Stats().FreeAlloc)
		f.used.Store(uint64(max(0, tx.Size()-free)))
		return nil
	})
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
	return f.db.View(func(tx *bbolt.Tx) error {
		s := &State{tx: tx, decoded: f.decoded, backupSize: f.backupSize, receipts: f.receipts}
		err := fn(s)
		if s.checked != nil {
			f.viewAccesses.Add(s.checked.accesses)
		}
		return err
	})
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
