package fsm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/durable"
)

// The open state is stored in memory (database.go). The state file is a sealed copy, which Open reads
// and Close replaces. After a crash it is older than the log, and the caller replays the difference.

// Open loads the state file at path, creating it if necessary. It returns ErrUnsealed if the file
// differs from what Close left, and chunk.ErrDamaged if the state was corrupt when it was sealed.
// The caller must then use [Rebuild].
func Open(path string) (*FSM, error) {
	file, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return create(path)
	}
	if err != nil {
		return nil, fmt.Errorf("open metadata: %w", err)
	}
	defer file.Close()

	db, err := loadSealed(path, file)
	if err != nil {
		return nil, fmt.Errorf("open metadata: %w", err)
	}
	return newFSM(path, db)
}

// create atomically creates a file with the initial state.
func create(path string) (*FSM, error) {
	f, err := build(path, (*FSM).save)
	if err != nil {
		return nil, fmt.Errorf("create metadata: %w", err)
	}
	return f, nil
}

// Rebuild is like Open, but does not read the file at path. It passes the initial state to fill, which
// restores a copy and applies the log. It replaces the file only if fill succeeds.
func Rebuild(path string, fill func(*FSM) error) (*FSM, error) {
	f, err := build(path, fill)
	if err != nil {
		return nil, err
	}

	_ = f.save() // a failure only costs another rebuild, and Close tries again
	return f, nil
}

// build returns the initial state after fill has changed it.
func build(path string, fill func(*FSM) error) (*FSM, error) {
	db, err := newDatabase(path)
	if err != nil {
		return nil, err
	}
	f, err := newFSM(path, db)
	if err != nil {
		return nil, err
	}

	if err := fill(f); err != nil {
		return nil, errors.Join(err, f.Discard())
	}
	return f, nil
}

func newFSM(path string, db database) (*FSM, error) {
	f := &FSM{path: path, decoded: new(copysetCache)}
	if err := f.use(db); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return f, nil
}

// use makes db the open state.
func (f *FSM) use(db database) error {
	f.db = db
	f.admitsAll.Store(false)
	err := db.view(func(s *State) error {
		f.applied.Store(s.meta(metaApplied))
		f.receipts = s.indexReceipts()
		return nil
	})
	if err != nil {
		return err
	}
	return f.size.countAll(db)
}

// Close waits for open views, and replaces the file atomically with the current state. After an error,
// the file still has an older state.
//
// Close does not save a corrupt state. It breaks the file's seal instead, because the corruption may
// have come from that file.
func (f *FSM) Close() error { return f.closeAfter(f.saveUnlessDamaged) }

// Discard is like Close, but leaves the file as it is.
func (f *FSM) Discard() error {
	return f.closeAfter(func() error { return nil })
}

// closeAfter waits for open views, calls last, and frees the state. It does nothing if the state is closed.
func (f *FSM) closeAfter(last func() error) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.taking.Lock()
	defer f.taking.Unlock()

	if f.closed {
		return nil
	}
	f.closed = true

	err := last()
	return errors.Join(err, f.pending.close(), f.db.Close())
}

func (f *FSM) saveUnlessDamaged() error {
	err := f.publish()
	if err == nil && !f.db.Damaged() {
		err = f.save()
	}
	if f.db.Damaged() || errors.Is(err, chunk.ErrDamaged) {
		err = breakSeal(f.path)
	}
	return err
}

// save replaces the file with a sealed copy of the state. The rename is the commit point.
func (f *FSM) save() error {
	if err := f.publish(); err != nil {
		return err
	}

	tmp, err := os.OpenFile(f.path+".tmp", os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}

	err = f.db.writeSealed(context.Background(), durable.Paced(tmp))
	if err := errors.Join(err, tmp.Sync(), tmp.Close()); err != nil {
		return errors.Join(err, os.Remove(tmp.Name()))
	}
	return durable.Replace(tmp.Name(), f.path)
}

// Restore replaces the state with a copy written by WriteTo. If accept is not nil, it can reject
// the copy by returning an error. The state is unchanged if the copy is corrupt or rejected.
func (f *FSM) Restore(r io.Reader, accept func(*State) error) error {
	db, err := loadCopy(f.path, r)
	if err == nil {
		db, err = db.completed() // before the lock, because it takes long
	}
	if err != nil {
		return fmt.Errorf("restore metadata: %w", err)
	}
	if accept != nil {
		err = db.view(accept)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("restore metadata: %w", err), db.Close())
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	replaced := f.db
	return errors.Join(f.pending.close(), replaced.Close(), f.use(db))
}
