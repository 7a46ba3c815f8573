package store

import (
	"errors"
	"fmt"
	"io/fs"
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// applySlotWrite applies a write whose data is already in slots.
func (s *legacy) applySlotWrite(op *chunk.Op, in []slots.ID, by layer.Stamp) error {
	defer s.claims.done(len(in))
	defer s.lock(op.Ref.Index).Unlock()
	first, _ := blocks(op.Off, op.Len)
	err := s.layers.Place(chunk.LayerID{Ref: op.Ref, Seq: op.Token.Seq}, by, first, op.Sums, in)
	if s.layers.Left() >= maxUnreferencedSlots && s.light.Load() && s.files.Dirty() == 0 {
		s.demandCheckpoint()
	}
	return err
}

// evacuateBlocks is the number of live blocks at which a slot is evacuated, so that they do not pin
// the whole slot. Under random writes, this copies a quarter as much as a threshold of half a part
// would.
const evacuateBlocks = chunk.PartBlocks / 4

// evacuate moves the live blocks of part i from its slot to the layer's file, if few are left. The
// chunk must be locked.
func (s *legacy) evacuate(id chunk.LayerID, by layer.Stamp, i int, file *files.File) error {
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

// emptySlots punches holes for the free slots that are not kept as spares.
func (s *legacy) emptySlots() error {
	space, err := s.fs.Space()
	if err != nil {
		return err
	}
	surplus := s.slots.Spare(sparesFor(space))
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
func (s *legacy) openSlots() (fileEnd slots.ID, err error) {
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
func (s *legacy) restoreSlots(fileEnd slots.ID) {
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
