package store

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
)

// process runs the journal, applying each durable record, until the journal is closed and drained.
// Nothing is written after an error.
func (s *Store) process() {
	s.journal.Run(journal.Duties{
		Ready:    s.ready,
		Execute:  func(r *journal.Record) error { return stopped(s.applyDurable(r)) },
		Executed: s.considerCheckpoint,
		Fail:     s.fail,
	})
}

// ready returns an error if the next batch must not be journaled. A batch that grows the store
// needs space to be applied: a journaled record that cannot be applied would prevent the store from
// reopening. This happens only if other programs fill the disk and writes keep arriving although
// Admit rejects them.
func (s *Store) ready(grows bool) error {
	if err := s.failure(); err != nil || !grows {
		return err
	}
	held, load := s.reserve.Room(), s.load()
	if held.Bytes > load.Bytes && held.Files > load.Files {
		return nil // the reserve suffices, however full the disk is
	}
	space, err := s.fs.Space()
	if err != nil {
		return err
	}
	left := space.Free.With(held).Without(load)
	if left.Bytes == 0 || left.Files == 0 {
		return fmt.Errorf("%w, and the reserve is exhausted", unix.ENOSPC)
	}
	return nil
}

// applyDurable applies a durable record, unless the store has failed.
func (s *Store) applyDurable(r *journal.Record) error {
	if err := s.failure(); err != nil {
		return err
	}
	s.applying.Lock()
	defer s.applying.Unlock()
	err := s.apply(r)
	if err != nil && !errors.Is(err, chunk.ErrNotReady) {
		s.fail(err)
	}
	return err
}

// apply applies a record, either when it becomes durable or during replay. chunk.ErrNotReady means that
// the record's precondition does not hold and no layer was changed. applying must be held.
func (s *Store) apply(r *journal.Record) error {
	var err error
	switch {
	case r.Op != nil:
		if err = s.execute(r, index.Stamp{Copyset: r.Copyset, LSN: r.LSN}); err != nil {
			return fmt.Errorf("%v of chunk %v, entry %d of copyset %d: %w", r.Op.Kind, r.Op.Ref, r.LSN, r.Copyset, err)
		}
	case r.Copied != nil:
		if err = s.replace(r, s.stampOfCopy(r.Copyset)); err != nil && !errors.Is(err, chunk.ErrNotReady) {
			return fmt.Errorf("copy of %v, of copyset %d: %w", r.Copied.Part, r.Copyset, err)
		}
	case r.Kind == journal.KindDrop:
		if err = s.drop(r.Copyset); err != nil {
			return fmt.Errorf("drop copyset %d: %w", r.Copyset, err)
		}
	case r.Kind == journal.KindTrust && s.Whole(r.Copyset) == 0:
		s.index.SetHorizon(r.Copyset, s.histories.Last(r.Copyset))
		if s.journal.OnDevice() { // until the checkpoint, the loss of the device would cost the whole replica
			s.demandCheckpoint()
		}
	}
	s.histories.Apply(r)
	s.unsaved.Add(1)
	s.applied, s.appliedBatch = r.End(), r.Batch
	return err
}

// stampOfCopy returns the stamp of a copy, which reflects every operation so far. A resync's copy counts as
// the next change. A whole replica only gets back what those operations had given it, so it can still
// supply the part if it becomes stale before the next one.
func (s *Store) stampOfCopy(copyset chunk.CopysetID) index.Stamp {
	by := index.Stamp{Copyset: copyset, LSN: s.histories.Last(copyset)}
	if s.Whole(copyset) == 0 {
		by.LSN++
	}
	return by
}

// blocks converts a byte range to blocks.
func blocks(off, n uint32) (first, count int) {
	return int(off / chunk.BlockSize), int(n / chunk.BlockSize)
}

// drop empties all layers of a copyset.
func (s *Store) drop(copyset chunk.CopysetID) error {
	by := index.Stamp{Copyset: copyset, LSN: s.histories.Last(copyset) + 1}
	for after := (chunk.Ref{}); ; {
		refs, err := s.index.ChunksOf(copyset, after, 1024)
		if err != nil || len(refs) == 0 {
			return err
		}
		for _, ref := range refs {
			if err := s.freeing(func() error { return s.index.Delete(ref, by) }); err != nil {
				return err
			}
		}
		after = refs[len(refs)-1]
	}
}

// change runs fn, which changes the index without a journal record. Such a change is lost in a
// crash, so it must not alter the content of any layer.
func (s *Store) change(fn func() error) error {
	defer s.considerCheckpoint()
	s.applying.Lock()
	defer s.applying.Unlock()
	if err := s.Err(); err != nil {
		return err
	}
	if err := fn(); err != nil {
		return err
	}
	return s.failOn(s.writeBackIfFull())
}
