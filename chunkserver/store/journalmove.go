package store

import (
	"context"

	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
)

// MoveJournal moves the journal to a directory on another file system, or to the store's drive if dir is "". The
// store serves meanwhile. If the journal is already there, MoveJournal only finishes an interrupted move.
//
// dir must be an absolute path. The directory must exist, and be empty or have a journal that this store has left.
// The journal takes [JournalBytes] there. If that would leave less than keepFree bytes, the error is [ErrNoSpace].
// A fault of dir is a [JournalError]. It stops the store only if the journal has begun to use dir. Likewise, ctx
// cancels only the preparation.
//
// MoveJournal deletes the files of the journal's previous directory, but not the directory itself.
func (s *Store) MoveJournal(ctx context.Context, dir string, keepFree int64) error {
	return s.mover.Move(ctx, dir, keepFree)
}

// newMover returns the mover of the store's journal, which takes over ds.
func (s *Store) newMover(ds layout.Devices) *layout.Mover {
	return layout.NewMover(s.format, ds, layout.Env{
		Journal:    s.journal,
		Opener:     deviceOpener(s.opts),
		Log:        s.log,
		Closed:     stopped(errClosed),
		Err:        s.Err,
		FailOn:     s.failOn,
		Checkpoint: s.Checkpoint,
		KeepTails:  s.moveTails,
		Switched:   s.limitSpares,
	})
}

// moveTails is keepTailsBefore outside a checkpoint. A failure stops the store.
func (s *Store) moveTails(before uint64) error {
	if err := s.lockCheckpoint(context.Background()); err != nil { // or a checkpoint could free a segment that is being read
		return err
	}
	defer s.unlockCheckpoint()
	return s.failOn(s.keepTailsBefore(before))
}

// deviceOpener returns an opener that reports each fault of a device as a [JournalError].
func deviceOpener(opts Options) layout.Opener {
	return layout.Opener{Pin: opts.PinJournal, Patience: patience(opts), Blame: blame}
}
