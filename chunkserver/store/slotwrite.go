package store

import (
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// Whole parts are written once instead of twice: the data goes to free slots, and the journal entry
// holds only checksums and slot numbers. An overwrite goes to another location, so a slot matches
// its entry for as long as the entry can be replayed or resent (see package blockspace).
//
// Small writes would gain nothing, because writing the data and then the entry takes two disk round
// trips.
//
// Slot writes use O_DIRECT (slotbatch.go). Clients cache what they write, and a second copy in the
// page cache would evict data that is being read.

func writesWholeParts(op *chunk.Op) bool {
	return op.Kind == chunk.OpWrite && op.Off%chunk.PartSize == 0 && op.Len%chunk.PartSize == 0
}

// allocateSlots allocates slots for the entries that write whole parts. The result is parallel to
// entries, or nil if no entry qualifies. The caller must write or release all the slots.
func (s *Store) allocateSlots(entries []chunk.Entry) (slotWrites []*journal.Apart) {
	for i := range entries {
		op := &entries[i].Op
		if !writesWholeParts(op) {
			continue
		}
		if in := s.data.Claim(int(op.Len / chunk.PartSize)); in != nil {
			if slotWrites == nil {
				slotWrites = make([]*journal.Apart, len(entries))
			}
			slotWrites[i] = &journal.Apart{Slots: in}
		}
	}
	return slotWrites
}

// writesOf returns the writes that fill the slots of allocateSlots.
func (s *Store) writesOf(entries []chunk.Entry, allocated []*journal.Apart) (writes []slotWrite) {
	for i, a := range allocated {
		if a != nil {
			data := entries[i].Op.Data
			writes = append(writes, slotWrite{
				slots: a.Slots, data: data,
				fill:   func(to []byte) { copy(to, data) },
				placed: func(inSlots bool) { s.journal.Placed(a, inSlots) },
			})
		}
	}
	return writes
}

// releaseSlots frees the slots of entries that were not accepted.
func (s *Store) releaseSlots(slotWrites []*journal.Apart) {
	for _, a := range slotWrites {
		if a != nil {
			s.unclaim(a.Slots)
		}
	}
}

// unclaim frees claimed slots.
func (s *Store) unclaim(in []slots.ID) {
	for _, slot := range in {
		s.data.Release(slot, allBlocks)
	}
}

const (
	// spareSlots is the maximum number of free slots that stay allocated on disk during large
	// writes. Writing to an allocated slot takes half the time.
	spareSlots = 1 << 30 / chunk.PartSize
	// spareShare limits spare slots to 1/spareShare of the free space.
	spareShare = 8
)

const (
	// maxUnreferencedSlots is the least number of replaced slots that is worth a checkpoint.
	maxUnreferencedSlots = 32 << 20 / chunk.PartSize
	// fewSmallWrites is the number of small writes whose write-back does not make a checkpoint costly.
	// A guest's file system adds some to every stream of large ones.
	fewSmallWrites = 64
)

// wantsSpares reports whether a checkpoint should turn the replaced slots into spares. That costs less
// than writing to slots that are not yet allocated on disk. Among many small writes it would stall
// them while it syncs their data. applying must be held.
//
// Preallocating slots does not help: the disk itself is slow on the first write to a region.
func (s *Store) wantsSpares() bool {
	if s.replaced < maxUnreferencedSlots || s.smallWrites > fewSmallWrites {
		return false
	}
	return s.replaced >= int(s.spares.Load())/4 || s.speed.Drive().ReusesSlotsEarly()
}

// sparesFor returns the number of free slots that may stay allocated.
func sparesFor(space vfs.Space) int {
	return int(min(spareSlots, space.Free.Bytes/spareShare/chunk.PartSize))
}
