package store

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/internal/metadb"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// ErrJournalIntact is the error of [ConfirmJournalLoss] for a store that can open with all its data.
var ErrJournalIntact = errors.New("the journal is not lost")

// ConfirmJournalLoss durably records that the journal on the store's device is lost. The next [Open] then starts at the
// last checkpoint, with a new journal on the drive. The store must be closed, and opts must be those of Open.
//
// It changes only the format file, and does nothing if the loss is already recorded. It returns [ErrJournalIntact]
// unless Open would fail with a [JournalError].
func ConfirmJournalLoss(dir string, opts Options) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("confirm the loss of the journal of store %s: %w", dir, err)
		}
	}()
	if _, err := layout.ParseFormat(opts.withDefaults(dir).FS); err != nil { // before claimDir, which creates files
		return err
	}
	unlock, err := claimDir(dir, &opts)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, unlock()) }()
	opts = opts.withDefaults(dir)
	reserve, err := vfs.HoldReserve(opts.FS)
	if err != nil {
		return err
	}
	f, _, err := layout.ReadFormat(reserve)
	if err != nil || f.JournalLost() {
		return err
	}
	if len(f.Needs()) == 0 {
		return fmt.Errorf("%w: it is on the drive", ErrJournalIntact)
	}
	fault := checkJournal(reserve, f, opts)
	if fault == nil {
		return fmt.Errorf("%w: it is present and intact, so start the drive instead", ErrJournalIntact)
	}
	if !justifiesLoss(fault) {
		return fault
	}
	opts.Log.Warn("the loss of the journal is confirmed", "err", fault)
	return f.WithJournalLost().Write(reserve)
}

// justifiesLoss reports whether an error is the fault of a journal or its device, and not of this process.
func justifiesLoss(err error) bool {
	_, ofJournal := errors.AsType[*JournalError](err)
	ofProcess := errors.Is(err, unix.EACCES) || errors.Is(err, unix.ENOMEM) || vfs.WantsDescriptor(err)
	return ofJournal && !ofProcess
}

// checkJournal returns the error, if any, with which Open would reject the journal of a store.
func checkJournal(dir vfs.FS, f layout.Format, opts Options) error {
	ds, err := deviceOpener(opts).Open(f)
	if err != nil {
		return err
	}
	defer ds.Close()
	saved, err := readCheckpoint(dir, f)
	if err != nil {
		return err
	}
	_, err = scanJournal(dir, ds, f, saved, func(*journal.Record) {})
	return err
}

// readCheckpoint returns the last checkpoint of a closed store.
func readCheckpoint(dir vfs.FS, f layout.Format) (*metadb.Checkpoint, error) {
	if err := layout.RequireFile(dir, layout.IndexDBFile); err != nil {
		return nil, err
	}
	db, err := metadb.Open(dir, layout.IndexDBFile, f.Store, true)
	if err != nil {
		return nil, err
	}
	defer db.Close()
	return db.Load()
}

// lostSegments is the distance from the last checkpoint to the first segment after a loss. The lost journal must not have
// reached that number: its files may be reused one day, and their records would then pass as new ones.
const lostSegments = 1 << 32

// replaceLostJournal creates a new journal, and makes the checkpoint continue in it.
// Open repeats that after a crash, until endLoss has succeeded.
func (s *Store) replaceLostJournal(saved *metadb.Checkpoint) error {
	f := s.format.Get()
	start, err := journal.Restart(s.fs, f.Store, f.SegmentBytes, saved.Journal.Saved.Segment+lostSegments)
	saved.Journal.First, saved.Journal.Saved, saved.Journal.End = start.Segment, start, nil
	return err
}

// endLoss saves the new journal's position, and then forgets the device.
func (s *Store) endLoss() error {
	if err := s.checkpoint(false); err != nil {
		return err
	}
	return s.format.ForgetLostJournal()
}
