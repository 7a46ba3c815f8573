package store

import (
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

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
