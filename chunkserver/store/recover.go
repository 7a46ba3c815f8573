package store

import (
	"errors"
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
)

// recover replays the journal on top of the last checkpoint, and prepares the journal for writing.
func (s *Store) recover(saved *capture) error {
	// If the directory was removed, its blocks are repaired like those of any missing layer file.
	if err := errors.Join(s.fs.Mkdir(files.Dir), s.fs.SyncDir(".")); err != nil {
		return err
	}
	if err := s.files.Settle(); err != nil {
		return fmt.Errorf("recover layer files: %w", err)
	}
	end, err := s.openSlots()
	if err != nil {
		return err
	}
	found, err := s.replay(saved)
	if err != nil {
		return err
	}
	s.log.Info("journal replayed", "records", found.Pending, "end", found.End)
	s.found = s.histories.states()
	ends := make(map[chunk.CopysetID]chunk.LSN, len(s.found))
	for i := range s.found {
		state := &s.found[i]
		if err := s.readTail(state); err != nil {
			return err
		}
		ends[state.Copyset] = state.Last
	}
	s.restoreSlots(end)
	if saved.end != nil {
		if err := s.saving(s.meta.forgetEnd); err != nil {
			return err
		}
	}
	return s.journal.Resume(ends)
}

// replay applies the journal. After an error, the state reflects the records before the failure.
func (s *Store) replay(saved *capture) (journal.Found, error) {
	s.applied, s.appliedBatch = saved.applied, saved.batch
	s.histories.restore(saved.copysets)
	defer s.histories.trim()
	if err := s.layers.Restore(saved.used); err != nil {
		return journal.Found{First: saved.first}, err
	}
	from := journal.Start{First: saved.first, Saved: saved.applied, Batch: saved.batch, End: saved.end}
	return s.journal.Replay(from, func(r *journal.Record, executed bool) error {
		if executed {
			s.histories.retained(r)
			return nil
		}
		if err := s.apply(r); !errors.Is(err, ErrNotReady) {
			return err
		}
		return nil // the record was rejected the first time too
	})
}
