package store

import (
	"errors"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
)

// recover replays the journal on top of the last checkpoint, and prepares the journal for writing.
func (s *Store) recover(saved *capture) error {
	ends := make(map[chunk.CopysetID]chunk.LSN)
	err := s.current().recover(saved, func() error {
		found, err := s.replay(saved)
		if err != nil {
			return err
		}
		s.log.Info("journal replayed", "records", found.Pending, "end", found.End)
		s.found = s.histories.states()
		for i := range s.found {
			state := &s.found[i]
			if err := s.readTail(state); err != nil {
				return err
			}
			ends[state.Copyset] = state.Last
		}
		return nil
	})
	if err != nil {
		return err
	}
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
	if err := s.current().restore(saved); err != nil {
		return journal.Found{First: saved.first}, err
	}
	return s.journal.Replay(saved.start(), func(r *journal.Record, executed bool) error {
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
