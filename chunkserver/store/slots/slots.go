// Package slots knows which slots are free. A slot is room for one part of a layer, in a
// file that all layers have in common: there large data is written once, before the entry
// that names the slot is journaled.
//
// A slot is written once, by whoever has claimed it, and never changed until it is free
// again. It is free only if none of these names it:
//
//   - a claim: that of an entry which is being written
//   - the metadata of layers, as it is and as the last checkpoint has saved it
//   - an entry that may be replayed, or sent again to a member that has missed it
//
// Which claims there are only memory knows. So a crash frees those without an entry.
package slots

import (
	"slices"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// ID names a slot. They count up from 1, and 0 is none.
type ID uint32

// Neighbours returns how many slots, from the first one on, lie one behind the other.
func Neighbours(ids []ID) int {
	n := 1
	for n < len(ids) && ids[n] == ids[0]+ID(n) {
		n++
	}
	return n
}

// last is the last slot that there can be: ext4 has no files above 16 TiB.
const last ID = 16<<40/chunk.PartSize - 1

// Space knows which slots are free.
type Space struct {
	mu      sync.Mutex
	written []ID            // free ones that have room on the disk, descending
	holes   []ID            // free ones that have none, likewise
	end     ID              // the first that was never claimed
	leaving map[ID]struct{} // that the present metadata doesn't name any more, but something else may
	busy    bool            // some were claimed since the last Spare
}

// NewSpace returns a space of slots that were never claimed.
func NewSpace() *Space { return &Space{end: 1, leaving: make(map[ID]struct{})} }

// Restore takes in which slots before end are free, and which are leaving, when nobody has
// claimed any yet.
func (s *Space) Restore(end ID, free func(ID) bool, leaving []ID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.end = max(end, 1)
	for _, id := range leaving {
		s.leaving[id] = struct{}{}
	}
	for id := s.end - 1; id > 0; id-- {
		if _, leaves := s.leaving[id]; !leaves && free(id) {
			s.written = append(s.written, id)
		}
	}
}

// Claim returns n slots, or none if there aren't so many. First come those that have room on
// the disk: writing there is faster.
func (s *Space) Claim(n int) []ID {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.written)+len(s.holes)+int(last-s.end) < n {
		return nil
	}
	s.busy = true
	claimed := make([]ID, n)
	for i := range claimed {
		switch {
		case len(s.written) > 0:
			claimed[i], s.written = pop(s.written)
		case len(s.holes) > 0:
			claimed[i], s.holes = pop(s.holes)
		default:
			claimed[i] = s.end
			s.end++
		}
	}
	return claimed
}

func pop(ids []ID) (ID, []ID) { return ids[len(ids)-1], ids[:len(ids)-1] }

// Free makes slots free.
func (s *Space) Free(ids []ID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.free(ids)
}

func (s *Space) free(ids []ID) { s.written = merged(s.written, ids) }

// merged adds slots to free ones, which stay descending. So slots that were freed at different
// times are neighbours again when they are claimed, and are written and read together.
func merged(free, ids []ID) []ID {
	ids = slices.Sorted(slices.Values(ids))
	i := len(free) - 1
	free = append(free, ids...)
	for to := len(free) - 1; len(ids) > 0; to-- {
		if i >= 0 && free[i] < ids[0] {
			free[to], i = free[i], i-1
		} else {
			free[to], ids = ids[0], ids[1:]
		}
	}
	return free
}

// Saved takes in that a checkpoint has saved metadata which names some slots no more. Those
// that entries may have to be sent from stay until the next one.
func (s *Space) Saved(left []ID, sent map[ID]struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, id := range left {
		s.leaving[id] = struct{}{}
	}
	var free []ID
	for id := range s.leaving {
		if _, needed := sent[id]; !needed {
			free = append(free, id)
			delete(s.leaving, id)
		}
	}
	s.free(free)
}

// HasNeedless reports whether the next checkpoint may free slots, or give back the room of some.
func (s *Space) HasNeedless() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.leaving)+len(s.written) > 0
}

// Spare takes out free slots, and returns them ascending, until n are left that have room on the
// disk; until none is, if none was claimed since the last time. Their room is to be given back, and
// then they are to be given to Emptied.
func (s *Space) Spare(n int) []ID {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.busy {
		n = 0
	}
	s.busy = false
	surplus := max(0, len(s.written)-n)
	ids := slices.Clone(s.written[:surplus])
	s.written = slices.Delete(s.written, 0, surplus)
	slices.Sort(ids)
	return ids
}

// Emptied makes slots free that have no room on the disk any more.
func (s *Space) Emptied(ids []ID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.holes = merged(s.holes, ids)
}
