package store

import (
	"errors"
	"fmt"
	"io/fs"
	"math/bits"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// Whole parts are written once instead of twice: the data goes to free slots, and the journal entry
// holds only checksums and slot numbers. An overwrite goes to another location, so a slot matches
// its entry for as long as the entry can be replayed or resent (see package slots).
//
// Small writes would gain nothing, because writing the data and then the entry takes two disk round
// trips.
//
// Slot writes use O_DIRECT and RWF_DSYNC. Clients cache what they write, and a second copy in the
// page cache would evict data that is being read.

// allocateSlots allocates slots for the entries that write whole parts. The result is parallel to
// entries, or nil if no entry qualifies. The caller must pass each element to writeSlots, or
// release them all.
func (s *Store) allocateSlots(entries []chunk.Entry) (slotWrites []*journal.Apart) {
	if !s.useSlots.Load() {
		return nil
	}
	for i := range entries {
		op := &entries[i].Op
		if op.Kind != chunk.OpWrite || op.Off%chunk.PartSize != 0 || op.Len%chunk.PartSize != 0 {
			continue
		}
		if in := s.slots.Claim(int(op.Len / chunk.PartSize)); in != nil {
			if slotWrites == nil {
				slotWrites = make([]*journal.Apart, len(entries))
			}
			slotWrites[i] = &journal.Apart{Slots: in}
		}
	}
	return slotWrites
}

// releaseSlots frees the slots of entries that were not accepted.
func (s *Store) releaseSlots(slotWrites []*journal.Apart) {
	for _, a := range slotWrites {
		if a != nil {
			s.slots.Free(a.Slots)
		}
	}
}

// writeSlots writes an entry's data to its slots and then lets the journal write the entry. If the
// disk is full, the data goes to the journal instead, which is preallocated.
func (s *Store) writeSlots(a *journal.Apart, data []byte) {
	err := s.files.WriteSlots(a.Slots, data)
	if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
		s.slots.Free(a.Slots)
	} else if err != nil {
		s.fail(err)
	}
	s.journal.Placed(a, err == nil)
}

// applySlotWrite applies a write whose data is already in slots.
func (s *Store) applySlotWrite(op *chunk.Op, in []slots.ID, by layer.Stamp) error {
	defer s.lock(op.Ref.Index).Unlock()
	first, _ := blocks(op.Off, op.Len)
	err := s.layers.Place(chunk.LayerID{Ref: op.Ref, Seq: op.Token.Seq}, by, first, op.Sums, in)
	if s.layers.Left() >= maxUnreferencedSlots && s.light.Load() && s.files.Dirty() == 0 {
		s.demandCheckpoint()
	}
	return err
}

// maxUnreferencedSlots is the number of unreferenced slots that triggers a checkpoint when all
// writes are large. Such a checkpoint costs less than writing to slots that are not yet allocated
// on disk. With small writes it would stall them while it syncs layer files.
//
// Preallocating slots does not help: the disk itself is slow on the first write to a region.
const maxUnreferencedSlots = 32 << 20 / chunk.PartSize

// evacuateBlocks is the number of live blocks at which a slot is evacuated, so that they do not pin
// the whole slot. Under random writes, this copies a quarter as much as a threshold of half a part
// would.
const evacuateBlocks = chunk.PartBlocks / 4

// evacuate moves the live blocks of part i from its slot to the layer's file, if few are left. The
// chunk must be locked.
func (s *Store) evacuate(id chunk.LayerID, by layer.Stamp, i int, file *files.File) error {
	left, in, err := s.layers.Apart(id, i)
	if err != nil || left == 0 || bits.OnesCount64(left) > evacuateBlocks {
		return err
	}
	content := buffer.Take(chunk.PartSize)
	defer buffer.Give(content)
	// One read of the whole slot costs no more than each small read would.
	if err := s.salvage(id, i, layer.Spot{Slot: in, Blocks: ^uint64(0)}, content); err != nil {
		return err
	}
	err = layer.InPart(i, left).Runs(func(first, n int) error {
		return file.Write(content[(first-i*chunk.PartBlocks)*chunk.BlockSize:][:n*chunk.BlockSize], first)
	})
	if err != nil {
		return err
	}
	return s.layers.Settle(id, by, i)
}

const (
	// spareSlots is the maximum number of free slots that stay allocated on disk during large
	// writes. Writing to an allocated slot takes half the time.
	spareSlots = 1 << 30 / chunk.PartSize
	// spareShare limits spare slots to 1/spareShare of the free space.
	spareShare = 8
)

// emptySlots punches holes for the free slots that are not kept as spares.
func (s *Store) emptySlots() error {
	space, err := s.fs.Space()
	if err != nil {
		return err
	}
	surplus := s.slots.Spare(int(min(spareSlots, space.Free.Bytes/spareShare/chunk.PartSize)))
	if len(surplus) == 0 {
		return nil
	}
	if err := s.files.PunchSlots(surplus); err != nil {
		return err
	}
	s.slots.Emptied(surplus)
	return nil
}

// openSlots opens the slot file, if the format has one, and returns the first slot past its end.
func (s *Store) openSlots() (fileEnd slots.ID, err error) {
	if !s.format.hasSlots() {
		return 0, nil
	}
	fileEnd, err = s.files.OpenSlots()
	if errors.Is(err, fs.ErrNotExist) {
		return 0, missingFile(files.SlotFile)
	}
	if err != nil {
		return 0, fmt.Errorf("open slots: %w", err)
	}
	s.useSlots.Store(true)
	return fileEnd, nil
}

// restoreSlots rebuilds the free list after replay. Slots that another replay or a tail entry
// could need stay allocated until the next checkpoint.
//
// The metadata decides which slots are in use. The file's size only adds free slots: a
// truncated file ends before slots that are still referenced.
func (s *Store) restoreSlots(fileEnd slots.ID) {
	s.histories.mu.Lock()
	sent := s.histories.sent()
	s.histories.mu.Unlock()
	unnamed, leaving := s.layers.Unnamed()
	for id := range sent {
		if unnamed(id) {
			leaving = append(leaving, id)
		}
	}
	last := s.layers.LastSlot()
	if last > 0 && last >= fileEnd {
		s.log.Error("slot file is truncated; scrubbing to find the lost blocks", "file", files.SlotFile, "slots", max(fileEnd, 1)-1, "want", last)
		s.scrubber.damage.suspect = true
	}
	for _, id := range leaving {
		last = max(last, id)
	}
	s.slots.Restore(max(fileEnd, last+1), unnamed, leaving)
}
