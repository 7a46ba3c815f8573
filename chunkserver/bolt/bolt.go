// Package bolt wraps bbolt to report file corruption as an error. bbolt checksums only its two meta
// pages, and panics or faults on corruption elsewhere. This package turns such a failure into a
// [chunk.ErrDamaged] that names the file.
package bolt

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/flock"
)

// DB is a bbolt database whose View and Update return corruption as an error.
type DB struct {
	*bbolt.DB
	path    string
	reader  *os.File // bbolt's file, if it is read-only
	damaged atomic.Bool

	updating    sync.Mutex // held during Update; acquired before beginning
	writeLocked bool
	beginning   sync.Mutex // held while a transaction begins
	locked      bool
}

// Open is like bbolt.Open. If the file has no stored freelist, call [Check] first.
func Open(path string, mode os.FileMode, options *bbolt.Options) (*DB, error) {
	db := &DB{path: path}
	if options != nil && options.ReadOnly {
		options = db.keepReader(*options)
	}
	err := Try(path, func() (err error) {
		if db.DB, err = bbolt.Open(path, mode, options); err != nil {
			return fmt.Errorf("open %s: %w", path, err)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	lockMetaPages(db.DB)
	return db, nil
}

// keepReader returns options with which bbolt.Open sets db.reader.
func (db *DB) keepReader(options bbolt.Options) *bbolt.Options {
	open := options.OpenFile
	if open == nil {
		open = os.OpenFile
	}
	options.OpenFile = func(name string, flag int, mode os.FileMode) (*os.File, error) {
		file, err := open(name, flag, mode)
		if db.reader == nil { // bbolt opens more files to make copies
			db.reader = file
		}
		return file, err
	}
	return &options
}

// View calls fn in a read-only transaction.
func (db *DB) View(fn func(*bbolt.Tx) error) error { return db.transact(db.DB.View, fn) }

// Update calls fn in a read-write transaction, and commits if fn returns nil. After a panic in one
// transaction it fails, because bbolt may have kept its write lock.
func (db *DB) Update(fn func(*bbolt.Tx) error) error {
	db.updating.Lock()
	defer db.updating.Unlock()
	if db.writeLocked {
		return damage(db.path, "an earlier transaction has failed")
	}
	db.writeLocked = true
	return db.transact(func(fn func(*bbolt.Tx) error) error {
		err := db.DB.Update(fn)
		db.writeLocked = false
		return err
	}, fn)
}

// transact passes fn to run. If bbolt panics while it begins a transaction, it keeps a lock that all
// others need, so they fail instead.
func (db *DB) transact(run func(func(*bbolt.Tx) error) error, fn func(*bbolt.Tx) error) error {
	db.beginning.Lock()
	if db.locked {
		db.beginning.Unlock()
		return damage(db.path, "the meta pages are unreadable")
	}
	waiting := true
	begun := func(panicked bool) {
		if waiting {
			waiting, db.locked = false, panicked
			db.beginning.Unlock()
		}
	}
	defer begun(true)
	return db.try(func() error {
		err := run(func(tx *bbolt.Tx) error {
			begun(false)
			defer guards.Delete(tx)
			return Try(db.path, func() error { return fn(tx) }) // bbolt then releases its locks normally
		})
		begun(false)
		return err
	})
}

func (db *DB) try(fn func() error) error {
	err := Try(db.path, fn)
	if errors.Is(err, chunk.ErrDamaged) {
		db.damaged.Store(true)
	}
	return err
}

// Damaged reports whether a transaction has found corruption.
func (db *DB) Damaged() bool { return db.damaged.Load() }

// Close closes the database. After a panic in which bbolt may have kept a lock, the file stays open
// until the process exits.
func (db *DB) Close() error {
	if db.reader != nil {
		_ = flock.Unlock(db.reader) // bbolt unlocks only writable files; fails only if already closed
	}
	if db.Damaged() && db.stuck() {
		return nil
	}
	return db.DB.Close()
}

// stuck reports whether bbolt may have kept a lock.
func (db *DB) stuck() bool {
	db.updating.Lock()
	defer db.updating.Unlock()
	db.beginning.Lock()
	defer db.beginning.Unlock()
	return db.writeLocked || db.locked
}

// Try calls fn, which uses the bbolt file at path. It converts memory faults and panics inside
// bbolt to [chunk.ErrDamaged]. Other panics propagate.
func Try(path string, fn func() error) (err error) {
	// Reading the mapping raises SIGBUS if the file was truncated or the disk fails. By default
	// that would kill the process.
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		cause := recover()
		if cause == nil {
			return
		}
		if why, ok := cause.(error); ok && errors.Is(why, chunk.ErrDamaged) {
			err = fmt.Errorf("%s: %w", path, why)
			return
		}
		if _, fault := cause.(interface{ Addr() uintptr }); !fault && !strings.HasPrefix(origin(), "go.etcd.io/bbolt") {
			panic(cause)
		}
		err = damage(path, "%v", cause)
	}()
	return fn()
}

func damage(path, format string, args ...any) error {
	return fmt.Errorf("%s: %w: %s", path, chunk.ErrDamaged, fmt.Sprintf(format, args...))
}

// origin returns the name of the function that raised the current panic.
func origin() string {
	pc := make([]uintptr, 32)
	frames := runtime.CallersFrames(pc[:runtime.Callers(0, pc)])
	for panics := false; ; {
		frame, more := frames.Next()
		switch {
		case frame.Function == "runtime.gopanic":
			panics = true
		case panics && !strings.HasPrefix(frame.Function, "runtime."), !more:
			return frame.Function
		}
	}
}
