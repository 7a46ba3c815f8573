// Package fsm stores the metadata of a cluster as a deterministic state machine in one bbolt file.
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
	"io/fs"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/bolt"
	"github.com/localsnap/localsnap/cluster/durable"
)

// FSM is the state machine. It is safe for concurrent use, but only one goroutine at a time may
// call Apply or Restore.
type FSM struct {
	path    string
	applied atomic.Uint64
	taken   atomic.Pointer[Digest] // see Taken
	taking  sync.Mutex             // held while a digest is computed
	decoded *copysetCache

	mu sync.RWMutex // held for writing while db is replaced
	db *bolt.DB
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

// Open opens the state file at path, creating it if necessary. It returns ErrUnsealed if the file
// differs from what Close left. The caller must then rebuild the state from a Raft snapshot and the
// log.
func Open(path string) (*FSM, error) {
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		if err := create(path); err != nil {
			return nil, fmt.Errorf("create metadata: %w", err)
		}
	} else if err := unseal(path); err != nil {
		return nil, fmt.Errorf("open metadata: %w", err)
	}
	f := &FSM{path: path, decoded: new(copysetCache)}
	if err := f.open(); err != nil {
		return nil, err
	}
	return f, nil
}

// open opens the existing file at f.path.
func (f *FSM) open() error {
	db, err := openFile(f.path, false)
	if err != nil {
		return fmt.Errorf("open metadata: %w", err)
	}
	f.db = db
	return db.Update(func(tx *bbolt.Tx) error {
		for _, name := range buckets { // older versions created fewer buckets
			if _, err := tx.CreateBucketIfNotExists([]byte(name)); err != nil {
				return err
			}
		}
		f.applied.Store((&State{tx: tx}).meta(metaApplied))
		return nil
	})
}

// ErrNewerFormat means that this version cannot open a state file or backup.
var ErrNewerFormat = errors.New("a newer version has written it")

// openFile opens a bbolt file and verifies that it is complete and has a supported format.
func openFile(path string, readOnly bool) (*bolt.DB, error) {
	if err := bolt.Check(path); err != nil {
		return nil, err
	}
	db, err := bolt.Open(path, 0o600, &bbolt.Options{
		Timeout:  time.Second, // wait for another process's lock
		ReadOnly: readOnly,
		// An open read transaction would block Apply when the file outgrows its mapping. An unused
		// mapping costs nothing.
		InitialMmapSize: 1 << 30,
		FreelistType:    bbolt.FreelistMapType,
		NoFreelistSync:  true,
		NoSync:          true, // Close fsyncs, and a file that was not closed is discarded
	})
	if err != nil {
		return nil, err
	}
	db.AllocSize = 1 << 20 // small, because sealing and reopening read the entire file
	err = db.View(func(tx *bbolt.Tx) error {
		meta := tx.Bucket([]byte(bucketMeta))
		if meta == nil {
			return fmt.Errorf("%s contains no metadata", path)
		}
		got := meta.Get(keyFormat)
		if len(got) != len(number(Format)) {
			return fmt.Errorf("%s has an invalid format number %x", path, got)
		}
		switch n := fromNumber(got); {
		case n > Format:
			return fmt.Errorf("%s has format %d, but this version supports only %d to %d: %w", path, n, oldestFormat, Format, ErrNewerFormat)
		case n < oldestFormat:
			return fmt.Errorf("%s has format %d, but this version supports only %d to %d", path, n, oldestFormat, Format)
		}
		return nil
	})
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return db, nil
}

// create atomically creates a file with the initial state.
func create(path string) error {
	tmp := path + ".tmp"
	if err := os.RemoveAll(tmp); err != nil {
		return err
	}
	db, err := bbolt.Open(tmp, 0o600, &bbolt.Options{NoFreelistSync: true})
	if err != nil {
		return err
	}
	err = db.Update(func(tx *bbolt.Tx) error {
		for _, name := range buckets {
			if _, err := tx.CreateBucket([]byte(name)); err != nil {
				return err
			}
		}
		(&State{tx: tx}).bootstrap()
		return nil
	})
	if err := errors.Join(err, db.Close()); err != nil {
		return err
	}
	return durable.Replace(tmp, path)
}

// bootstrap writes the initial state of a new cluster.
func (s *State) bootstrap() {
	s.setMeta(metaApplied, 0)
	s.makeDirectories(0)
	s.setMeta(string(keyFormat), oldestFormat)
}

// Close waits for open views, then closes the file. It seals the file unless corruption was
// detected.
func (f *FSM) Close() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.taking.Lock()
	defer f.taking.Unlock()
	if err := f.db.Close(); err != nil || f.db.Damaged() {
		return err
	}
	return sealFile(f.path)
}

// Apply applies entries and returns one Result for each. It skips entries up to Applied. The state
// is durable only after Close; until then the caller must retain the log.
//
// Apply stops at an I/O error or an unknown command, because the state would diverge from that of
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
	applied, compare := f.applied.Load(), false
	err = f.db.Update(func(tx *bbolt.Tx) error {
		for ; n < len(entries) && !compare; n++ {
			e := entries[n]
			if e.Index <= applied {
				continue
			}
			c, err := decode(e.Data)
			if err != nil {
				return fmt.Errorf("entry %d: %w", e.Index, err)
			}
			s := &State{tx: tx, index: e.Index}
			results[n].Value, err = c.apply(s)
			if refusal := (*Error)(nil); err != nil && !errors.As(err, &refusal) {
				return fmt.Errorf("entry %d: %w", e.Index, err)
			}
			results[n].Err = err
			s.recordTerm(e.Term, applied)
			applied, compare = e.Index, s.compare
		}
		(&State{tx: tx}).setMeta(metaApplied, applied)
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
func (f *FSM) View(fn func(*State) error) error {
	f.mu.RLock()
	defer f.mu.RUnlock()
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

// Restore replaces the state with a copy written by WriteTo. If accept is not nil, it can reject
// the copy by returning an error. The state is unchanged if Restore fails before the copy has been
// verified.
func (f *FSM) Restore(r io.Reader, accept func(*State) error) error {
	tmp := f.path + ".tmp"
	if err := receive(r, tmp, accept); err != nil {
		return fmt.Errorf("restore metadata: %w", err)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.db.Close(); err != nil {
		return fmt.Errorf("restore metadata: %w", err)
	}
	if err := durable.Replace(tmp, f.path); err != nil {
		return fmt.Errorf("restore metadata: %w", err)
	}
	return f.open()
}

// receive writes a copy of the state to the file tmp, fsyncs it and verifies it.
func receive(r io.Reader, tmp string, accept func(*State) error) error {
	file, err := os.OpenFile(tmp, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(file, r)
	if err := errors.Join(err, file.Sync(), file.Close()); err != nil {
		return err
	}
	db, err := openFile(tmp, true)
	if err != nil {
		return err
	}
	if accept != nil {
		err = db.View(func(tx *bbolt.Tx) error { return accept(&State{tx: tx}) })
	}
	return errors.Join(err, db.Close())
}
