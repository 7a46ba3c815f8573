package store

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// Copysets returns the state of every known copyset as of Open, in order of ID. The caller owns the
// result. Later calls return nil, so that the tails do not stay in memory.
func (s *Store) Copysets() []chunk.CopysetState {
	s.foundMu.Lock()
	defer s.foundMu.Unlock()
	found := s.found
	s.found = nil
	return found
}

// states returns the state of every copyset, without its tail, in order of ID.
func (hs *histories) states() []chunk.CopysetState {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	states := make([]chunk.CopysetState, 0, len(hs.byID))
	for id, h := range hs.byID {
		states = append(states, chunk.CopysetState{
			Copyset: id, Promised: h.promised, LastEpoch: h.epoch, Last: h.last, Commit: h.commit,
			Tokens: maps.Clone(h.tokens),
		})
	}
	slices.SortFunc(states, func(a, b chunk.CopysetState) int { return cmp.Compare(a.Copyset, b.Copyset) })
	return states
}

// readTail reads a copyset's tail from the journal into state. No record may be applied meanwhile.
func (s *Store) readTail(state *chunk.CopysetState) error {
	h := s.histories.byID[state.Copyset]
	next := h.commit + 1
	for i, k := range h.tail {
		if k.lsn != next {
			break
		}
		e, in, err := s.journal.Entry(k.at)
		if err != nil {
			return err
		}
		if in != nil {
			if e.Op.Data, err = s.data.ReadSlots(in); err == nil {
				err = e.Op.Verify()
			}
			if err != nil {
				return fmt.Errorf("%w: data of entry %d of copyset %d: %w", ErrDamaged, e.LSN, state.Copyset, err)
			}
			h.tail[i].slots = in
		}
		state.Tail = append(state.Tail, e)
		next++
	}
	if next != h.last+1 {
		return fmt.Errorf("%w: entry %d of copyset %d is missing from the journal", ErrDamaged, next, state.Copyset)
	}
	return nil
}

// maxKept is the number of segments that uncommitted entries may pin. Older entries are copied to
// the end of the journal.
const maxKept = 4

// keepTails copies the uncommitted entries that are more than maxKept segments old to the end of
// the journal, and waits until the copies are durable.
func (s *Store) keepTails() error {
	last := s.journal.Last()
	return s.journal.Keep(s.histories.before(last - min(maxKept, last)))
}

// A keepingFS ignores the requests with which a replay discards unused segments.
type keepingFS struct{ vfs.FS }

func (keepingFS) Remove(string) error         { return nil }
func (keepingFS) Rename(string, string) error { return nil }

// scanJournal reads the journal of a checkpoint without changing anything, and fails if it is corrupt.
// It passes the records that a replay would apply to pending, and returns the slots of the entries that
// were uncommitted at the checkpoint.
func scanJournal(dir vfs.FS, f format, saved *capture, pending func(*journal.Record)) (map[slots.ID]struct{}, error) {
	j, hs := journal.New(keepingFS{dir}, f.store, journal.Options{SegmentBytes: f.segments}), newHistories()
	hs.restore(saved.copysets)
	_, err := j.Replay(saved.start(), func(r *journal.Record, executed bool) error {
		if executed {
			hs.retained(r)
		} else {
			pending(r)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	hs.trim()
	for _, h := range hs.byID {
		for i := range h.tail {
			if _, h.tail[i].slots, err = j.Entry(h.tail[i].at); err != nil {
				return nil, err
			}
		}
	}
	return hs.sent(), nil
}
