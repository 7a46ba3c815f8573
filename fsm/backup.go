package fsm

import (
	"context"
	"errors"
	"io"
)

// Backup verifies the state and writes a sealed copy of it, which Open accepts. The copy includes every
// entry applied before the call.
func (f *FSM) Backup(w io.Writer) error {
	f.mu.RLock()
	defer f.mu.RUnlock()

	if err := f.publish(); err != nil {
		return err
	}
	return f.db.writeSealed(context.Background(), w)
}

// CompactBackupContext is like Backup, but leaves out the receipts, and the free pages, which hold remains of old records.
// So the size of the copy does not depend on the requests that the cluster has served. The log cannot be replayed
// on the copy, because without its receipt a late [Once] would take effect again.
//
// It gives up once ctx has ended. It copies the state in memory first, so neither a lock nor a view of the state waits for w.
func (f *FSM) CompactBackupContext(ctx context.Context, w io.Writer) error {
	compact, err := f.compactCopy(ctx)
	if err != nil {
		return err
	}
	return errors.Join(compact.writeSealed(ctx, w), compact.Close())
}

func (f *FSM) compactCopy(ctx context.Context) (database, error) {
	f.mu.RLock()
	defer f.mu.RUnlock()

	if err := f.publish(); err != nil {
		return database{}, err
	}
	return f.db.withoutReceipts(ctx)
}

// Verify checks the pages and records of a copy that WriteTo has written. It returns chunk.ErrDamaged
// if they are corrupt. It holds the copy in memory meanwhile, but derives no index.
func Verify(r io.Reader) error {
	db, err := loadCopy("the copy of the metadata", r)
	if err != nil {
		return err
	}
	return db.Close()
}

// OpenBackup is like [Open], for a copy that Backup has written. Errors call it name. The state has no file, so the
// caller must end it with [FSM.Discard].
func OpenBackup(name string, r io.Reader) (*FSM, error) {
	db, err := loadSealed(name, r)
	if err != nil {
		return nil, err
	}
	return newFSM(name, db)
}

// CheckBackup is Verify for a copy that Backup has written. It returns ErrUnsealed if the copy has changed
// since. It also runs [FSM.Check], which finds much of the damage in formats without checksums. If the
// backup passes, CheckBackup calls view with its state.
func CheckBackup(r io.Reader, view func(*State) error) error {
	f, err := OpenBackup("the metadata backup", r)
	if err != nil {
		return err
	}
	defer f.Discard()

	err = f.db.update(func(s *State) error {
		if s.Format() < exactSpansFormat {
			s.recountSpans() // wrong counts are no damage, and the upgrade after a restore drops them
		}
		return nil
	})
	if err != nil {
		return err
	}
	if err := f.Check(); err != nil {
		return err
	}
	return f.View(view)
}
