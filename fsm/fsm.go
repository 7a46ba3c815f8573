package fsm

import (
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"
)

// FSM is the state machine. It is safe for concurrent use, but only one goroutine at a time may
// call Apply or Restore.
type FSM struct {
	path    string
	applied atomic.Uint64
	size    sizeMeter
	taken   atomic.Pointer[Digest] // see Taken
	taking  sync.Mutex             // held while a digest is computed
	failed  atomic.Pointer[error]  // see failure
	decoded *copysetCache

	refusedStep atomic.Pointer[RefusedStep] // the last one

	// admitsAll is set once Admit has seen that db has the newest format, and waits for no acceptance. That lasts: no
	// command lowers the format, and a restore happens only before a cluster starts.
	admitsAll atomic.Bool

	observe                       func(command string, took time.Duration) // see TimeCommands
	commandAccesses, viewAccesses atomic.Uint64                            // see Accesses

	mu       sync.RWMutex // held for writing while db is replaced
	applying sync.Mutex   // held by Apply and Check; acquired after mu
	db       database
	receipts *receiptIndex // of db
	pending  pending       // of db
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
// Apply stops at corruption, an [*EntryError] or an unknown command, because the state would diverge from that of
// other servers. Every entry that it did not apply, which always includes the last, has the cause
// in its Result. If the failure has also undone entries of earlier calls, all later calls fail.
func (f *FSM) Apply(entries []LogEntry) []Result {
	f.mu.RLock()
	defer f.mu.RUnlock()
	f.applying.Lock()
	defer f.applying.Unlock()

	results := make([]Result, len(entries))
	err := f.applyAll(entries, results)
	if err == nil {
		return results
	}

	kept := f.Applied()
	for i, e := range entries {
		if e.Index > kept || i == len(entries)-1 {
			results[i] = Result{Err: fmt.Errorf("cannot apply the log to %s: %w", f.path, err)}
		}
	}
	return results
}

// applyAll implements Apply. After an error, the entries beyond Applied have had no effect.
func (f *FSM) applyAll(entries []LogEntry, results []Result) (err error) {
	previous := f.Applied()
	commands := make([]Command, len(entries))
	for i, e := range entries {
		if e.Index <= previous {
			continue
		}
		if commands[i], err = decode(e.Data); err != nil {
			return fmt.Errorf("entry %d: %w", e.Index, err)
		}
	}

	defer f.recoverDamage(&err)
	for i, e := range entries {
		if e.Index <= previous {
			continue
		}
		if results[i], err = f.applyEntry(e, commands[i], previous); err != nil {
			return err
		}
		previous = e.Index
	}
	return f.finishApply()
}

// applyEntry applies e, whose command is c. previous is the index of the last applied entry.
func (f *FSM) applyEntry(e LogEntry, c Command, previous uint64) (result Result, err error) {
	if !isBrief(c) {
		if err := f.publish(); err != nil {
			return result, err
		}
	}
	if f.pending.acquireIfOwed() {
		defer f.pending.mu.Unlock()
	}

	compare := false
	err = f.change(func(s *State) error {
		s.index = e.Index
		var failure error
		if result, failure = f.applyOrFail(c, s); failure != nil {
			return failure
		}
		if _, refused := errors.AsType[*Error](result.Err); result.Err != nil && !refused {
			return fmt.Errorf("entry %d: %w", e.Index, result.Err)
		}

		if s.refusedStep != nil {
			f.refusedStep.Store(s.refusedStep)
		}
		s.recordTerm(e.Term, previous)
		s.setMeta(metaApplied, e.Index)
		f.pending.last, compare = e.Index, s.compare
		return nil
	})
	if err != nil || !compare {
		return result, err
	}

	if err := f.commit(); err != nil {
		return result, err
	}
	return result, f.startDigest()
}

// Applied returns the index of the last applied entry.
func (f *FSM) Applied() uint64 { return f.applied.Load() }

// View calls fn with a consistent read-only state and returns fn's error. The state is valid only
// until fn returns.
func (f *FSM) View(fn func(*State) error) (err error) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	defer f.recoverDamage(&err)

	f.pending.viewed.Store(true)
	if err := f.publish(); err != nil {
		return err
	}
	return f.viewCommitted(fn)
}

// viewCommitted calls fn with the last commit. The caller must hold f.mu.
func (f *FSM) viewCommitted(fn func(*State) error) error {
	if err := f.failure(); err != nil {
		return err
	}

	return f.db.view(func(s *State) error {
		s.decoded, s.receipts = f.decoded, f.receipts
		err := fn(s)
		if s.checked != nil {
			f.viewAccesses.Add(s.checked.accesses)
		}
		return err
	})
}

// failure returns the error that every View and Apply must report, or nil. It is the corruption that a digest has found
// in the background, or the failure that has undone applied entries.
func (f *FSM) failure() error {
	if err := f.failed.Load(); err != nil {
		return *err
	}
	return nil
}

// WriteTo writes a consistent copy of the state that includes every entry applied before the call.
// Apply does not wait for w.
func (f *FSM) WriteTo(w io.Writer) (n int64, err error) {
	err = f.View(func(s *State) error {
		n, err = s.tx.WriteTo(w)
		return err
	})
	return n, err
}
