package store

import (
	"errors"
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// errContested means that a block cannot be repaired in its slot, because another part expects
// different content there.
var errContested = errors.New("slot was allocated twice")

func (s *legacy) repair(id chunk.LayerID, block int, content []byte) error {
	err := s.repairInPlace(id, block, content)
	if errors.Is(err, errContested) {
		err = s.repairElsewhere(id, block, content)
	}
	return err
}

// repairInPlace overwrites a block where it is stored, which also repairs it for all layers
// that share the file or slot.
func (s *legacy) repairInPlace(id chunk.LayerID, block int, content []byte) error {
	defer s.lock(id.Ref.Index).Unlock()
	slot, err := s.repairTarget(id, block, content)
	if err != nil {
		return err
	}
	if slot != 0 {
		if contested, err := s.layers.Contested(id, block); err != nil {
			return err
		} else if contested {
			return errContested
		}
		return s.failOn(s.files.RepairSlot(slot, block, content))
	}
	file, err := s.files.Repairing(id)
	if err != nil {
		return fmt.Errorf("repair block %d of %v: %w", block, id, err)
	}
	defer s.files.Wrote(file)
	return s.failOn(file.Repair(content, block))
}

// repairElsewhere moves a block from its slot to the layer's file, and leaves the slot to its
// other owner. The next checkpoint makes the move durable; after an earlier crash the block is
// corrupt again, and is repaired again.
func (s *legacy) repairElsewhere(id chunk.LayerID, block int, content []byte) error {
	s.applying.Lock() // metadata must not change during a capture
	defer s.applying.Unlock()
	defer s.lock(id.Ref.Index).Unlock()
	if _, err := s.repairTarget(id, block, content); err != nil {
		return err
	}
	file, err := s.files.Writing(id)
	if err != nil {
		return fmt.Errorf("repair block %d of %v: %w", block, id, err)
	}
	defer s.files.Wrote(file)
	if err := s.failOn(file.Repair(content, block)); err != nil {
		return err
	}
	s.touched.add(id.Ref)
	return s.layers.Relocate(id, block)
}

// repairTarget verifies content against the block's checksum, and returns the slot that stores
// the block, or 0 for the layer's file. The chunk must be locked.
func (s *legacy) repairTarget(id chunk.LayerID, block int, content []byte) (slots.ID, error) {
	if err := s.Err(); err != nil {
		return 0, err
	}
	p, err := s.layers.Part(id, block/chunk.PartBlocks)
	if err != nil {
		return 0, err
	}
	in := block % chunk.PartBlocks
	if p.Data>>in&1 == 0 || chunk.Checksum(content) != p.Sums[in] {
		return 0, wrongRepair(id, block)
	}
	if p.Apart>>in&1 == 0 {
		return 0, nil
	}
	return p.Slot, nil
}
