// Package slots allocates slots. A slot holds one part of a layer, in a file common to all layers.
// A large write goes to slots before the journal entry that references them.
//
// A slot is written once after allocation, and is immutable until it is freed. It is free only if
// none of these references it:
//
//   - an allocation for an entry that is being written
//   - the layer metadata, either in memory or in the last checkpoint
//   - an entry that may be replayed, or resent to a member that missed it
//
// Allocations exist only in memory, so a crash frees those that have no entry.
package slots

import (
	"slices"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// ID identifies a slot. IDs count up from 1; 0 means no slot.
type ID uint32

// Neighbours returns the length of the leading run of consecutive IDs. ids must not be empty.
func Neighbours(ids []ID) int {
	n := 1
	for n < len(ids) && ids[n] == ids[0]+ID(n) {
		n++
	}
	return n
}

// last is the highest possible slot: ext4 limits files to 16 TiB.
const last ID = 16<<40/chunk.PartSize - 1

// Space is a slot allocator. It is safe for concurrent use.
//
// Deprecated: Only the formats before 7 need it.
type Space struct {
	mu      sync.Mutex
	written []ID            // free slots that are allocated on disk, descending
	holes   []ID            // free slots that are holes, descending
	end     ID              // the first slot that was never used
	leaving map[ID]struct{} // unreferenced by the current metadata, but not yet free
	busy    bool            // Claim was called since the last Spare
}

// NewSpace returns an allocator in which all slots are unused.
//
// Deprecated: Only the formats before 7 need it.
func NewSpace() *Space { return &Space{end: 1, leaving: make(map[ID]struct{})} }

// Restore initializes the allocator before the first Claim. Slots from end on are unused. A lower
// slot is free if free reports so and it is not in leaving, which lists the slots that a later
// Saved frees.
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

// Claim allocates n slots, or returns nil if too few are free. It prefers slots that are allocated
// on disk, which are faster to write.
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

// Free returns slots to the allocator.
func (s *Space) Free(ids []ID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.free(ids)
}

func (s *Space) free(ids []ID) { s.written = merged(s.written, ids) }

// merged inserts ids into the descending list free. Sorting makes slots that were freed at
// different times consecutive again, so that their I/O can be coalesced.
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

// Saved frees the slots in left, which a checkpoint no longer references. Slots in sent belong to
// tail entries, and wait for a later call.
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

// HasNeedless reports whether the next checkpoint may free or punch slots.
func (s *Space) HasNeedless() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.leaving)+len(s.written) > 0
}

// Spare removes all but n of the free slots that are allocated on disk, and returns them in
// ascending order. If nothing was claimed since the last call, it removes them all. The caller must
// punch them and then pass them to Emptied.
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

// Emptied returns punched slots to the allocator.
func (s *Space) Emptied(ids []ID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.holes = merged(s.holes, ids)
}
