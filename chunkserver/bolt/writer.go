package bolt

import (
	"errors"

	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"
)

// A Writer is a read-write transaction that stays open between calls. It reports corruption like [DB.Update].
// Until its Close, Update and [DB.Close] wait. Several goroutines may use it, one at a time.
type Writer struct {
	db *DB
	tx *bbolt.Tx
}

// BeginWriter begins a transaction. The caller must close it, whether or not it commits.
func (db *DB) BeginWriter() (*Writer, error) {
	db.updating.Lock()
	if db.writeLocked {
		db.updating.Unlock()
		return nil, damage(db.path, "an earlier transaction has failed")
	}

	w := &Writer{db: db}
	db.writeLocked = true
	begin := func(func(*bbolt.Tx) error) (err error) {
		w.tx, err = db.Begin(true)
		db.writeLocked = err == nil
		return err
	}
	if err := db.transact(begin, nil); err != nil {
		db.updating.Unlock()
		return nil, err
	}
	return w, nil
}

// Do calls fn with the transaction, and returns fn's error. fn may commit.
func (w *Writer) Do(fn func(*bbolt.Tx) error) error {
	return w.db.try(func() error { return fn(w.tx) })
}

// Close discards the changes, unless they are committed.
func (w *Writer) Close() error {
	defer w.db.updating.Unlock()
	defer guards.Delete(w.tx)

	return w.Do(func(tx *bbolt.Tx) error {
		err := tx.Rollback()
		w.db.writeLocked = false
		if errors.Is(err, berrors.ErrTxClosed) {
			return nil
		}
		return err
	})
}
