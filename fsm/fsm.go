// Package fsm is the metadata of a cluster: a deterministic state machine over one bbolt file.
// It knows nothing of consensus, clocks or randomness. Equal logs give equal states, however
// they are cut into batches.
//
// # The story
//
// Names lead to directories and volumes. Both are numbered from one counter, and a number is
// never used again. A volume has a sequence number, at which its data is written.
// [CreateSnapshot] freezes the present number and goes on with the next, [Recover] lets the
// volume go on from an older lineage of numbers, and [Clone] makes a volume whose views
// continue in those of a snapshot (see package chunk). None of them touches data. What they
// leave to be done is work for the leader, which finds it in the state ([State.Flattening],
// [State.Purges], [State.OldestTrash], [State.Swept]) and reports it done by a command. So a
// leader that is replaced leaves nothing behind that its successor can't see.
//
// A deleted volume lies in /RecycleBin until it expires. Then it is purging: it has no name,
// and is gone when its last chunk is. A deleted snapshot keeps its name until its data is
// purged, and stays readable for those who read it.
//
// # Invariants
//
// [FSM.Check] verifies these, and every test ends with it.
//
//   - A clone's parent exists and is neither deleting nor hidden without use.
//   - A view reaches through at most chunk.MaxDepth volumes.
//   - A volume has one writer or any number of readers. The same holds for the disks that it
//     is reserved for.
//   - A volume in the recycle bin has no attachment, no reservation, and no snapshot but those
//     that the system made. One that is purging has none at all.
//   - A hidden snapshot has a clone.
//   - The purging of volumes finds all garbage, and no view of that garbage is left.
//   - A path has at most one clone task and one recover task.
//   - Every index and every count is what the records say (see index.go and rank.go).
//
// # Rules for commands
//
// A command checks its values, then existence, then ownership, then state, and refuses with an
// [*Error] before it has changed anything. A command that took effect and is repeated gets the
// same answer, not a refusal. A refusal names another user's object only as the command did.
// Paths and names are keys here and are never used as names of
// files.
//
// Servers of several versions may apply the same log. So a new command, a new field or another
// effect counts from the next format on (format.go).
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

// FSM is the state machine. Its methods may be called concurrently, but Apply
// and Restore by one goroutine at a time.
type FSM struct {
	path    string
	applied atomic.Uint64
	taken   atomic.Pointer[Digest] // see Taken
	taking  sync.Mutex             // held while that is taken

	mu sync.RWMutex // held for writing while db is replaced
	db *bolt.DB
}

// LogEntry is a command at its place in the log.
type LogEntry struct {
	Index uint64
	Data  []byte // see Encode
	Term  uint64 // of the leader that made it, which with Index names the entry for good; 0: not known
}

// Result is the answer to a command: what its documentation promises as Value, or an *Error.
// The zero Result answers an entry that had been applied before. Any other error is the reason
// why the state can't go on.
type Result struct {
	Value any
	Err   error
}

// Open opens the state in the file at path, and makes the file if there is none. The error is
// ErrUnsealed if the file is not as Close has left it. Whoever has the log and a copy of the
// state then makes the state anew.
func Open(path string) (*FSM, error) {
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		if err := create(path); err != nil {
			return nil, fmt.Errorf("create metadata: %w", err)
		}
	} else if err := unseal(path); err != nil {
		return nil, fmt.Errorf("open metadata: %w", err)
	}
	f := &FSM{path: path}
	if err := f.open(); err != nil {
		return nil, err
	}
	return f, nil
}

// open opens the file that is in place.
func (f *FSM) open() error {
	db, err := openFile(f.path, false)
	if err != nil {
		return fmt.Errorf("open metadata: %w", err)
	}
	f.db = db
	return db.Update(func(tx *bbolt.Tx) error {
		for _, name := range buckets { // an earlier version knew fewer
			if _, err := tx.CreateBucketIfNotExists([]byte(name)); err != nil {
				return err
			}
		}
		f.applied.Store((&State{tx: tx}).meta(metaApplied))
		return nil
	})
}

// openFile opens a bbolt file and makes sure that it is whole and of a format that
// we know.
func openFile(path string, readOnly bool) (*bolt.DB, error) {
	if err := bolt.Check(path); err != nil {
		return nil, err
	}
	db, err := bolt.Open(path, 0o600, &bbolt.Options{
		Timeout:  time.Second, // another process has it
		ReadOnly: readOnly,
		// An open view would hold up Apply when the file outgrows its
		// mapping; a mapping costs nothing until it is used.
		InitialMmapSize: 1 << 30,
		FreelistType:    bbolt.FreelistMapType,
		NoFreelistSync:  true,
		NoSync:          true, // Close makes it durable; what was not closed is never used again
	})
	if err != nil {
		return nil, err
	}
	db.AllocSize = 1 << 20 // by which the file grows: all of it is read when it is sealed, and when it is opened again
	err = db.View(func(tx *bbolt.Tx) error {
		meta := tx.Bucket([]byte(bucketMeta))
		if meta == nil {
			return fmt.Errorf("%s holds no metadata", path)
		}
		got := meta.Get(keyFormat)
		if len(got) != len(number(Format)) {
			return fmt.Errorf("%s has the format %x, which is none", path, got)
		}
		if n := fromNumber(got); n < oldestFormat || n > Format {
			return fmt.Errorf("%s has format %d, this version knows %d to %d", path, n, oldestFormat, Format)
		}
		return nil
	})
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return db, nil
}

// create makes the file of an empty state.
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
		(&State{tx: tx}).found()
		return nil
	})
	if err := errors.Join(err, db.Close()); err != nil {
		return err
	}
	return durable.Replace(tmp, path)
}

// found makes the state of a new cluster of an empty one.
func (s *State) found() {
	s.setMeta(metaApplied, 0)
	s.makeDirectories(0)
	s.setMeta(string(keyFormat), oldestFormat)
}

// Close waits for views to end, and closes and seals the file, unless that was found
// to be damaged.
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

// Apply carries out commands, and answers each. It skips entries up to Applied. The state is
// durable only when it has been closed: until then the caller must keep the log. If the file
// fails, or a command is not understood, Apply goes no further, as the state would diverge.
// The Result of each entry that is not applied for this reason says why; the last entry is
// always among them.
func (f *FSM) Apply(entries []LogEntry) []Result {
	f.mu.RLock()
	defer f.mu.RUnlock()
	results := make([]Result, len(entries))
	for next := 0; next < len(entries); {
		n, err := f.applyBatch(entries[next:], results[next:])
		if err != nil {
			for i := next; i < len(results); i++ {
				results[i] = Result{Err: fmt.Errorf("%s can't go on: %w", f.path, err)}
			}
			break
		}
		next += n
	}
	return results
}

// applyBatch applies entries in one transaction, and returns their number: all, or up to
// one as of which states are compared.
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
			s.enter(e.Term, applied)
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
		err = f.take()
	}
	return n, err
}

// Applied is the index of the last entry applied.
func (f *FSM) Applied() uint64 { return f.applied.Load() }

// View calls fn with a consistent state that it may query until it returns. It
// returns what fn returns.
func (f *FSM) View(fn func(*State) error) error {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.db.View(func(tx *bbolt.Tx) error { return fn(&State{tx: tx}) })
}

// WriteTo writes a consistent copy of the state that includes everything
// applied before the call. Apply goes on meanwhile.
func (f *FSM) WriteTo(w io.Writer) (n int64, err error) {
	err = f.View(func(s *State) error {
		n, err = s.tx.WriteTo(w)
		return err
	})
	return n, err
}

// Restore replaces the state by a copy that WriteTo made. If accept is not nil and returns an
// error for the copy, Restore refuses it. If Restore fails before the copy is known to be
// whole, the state is as it was.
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

// receive writes a copy to a file of its own and makes sure that it is whole.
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
