package store

import (
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
)

// Repair restores a corrupt block from content that another replica supplied. It rejects
// content that does not match the local checksum, so it cannot make anything worse. A repair is
// not journaled and does not change the copyset's history.
func (s *Store) Repair(ref chunk.Ref, seq chunk.Seq, block int, content []byte) error {
	if block < 0 || block >= chunk.Blocks || len(content) != chunk.BlockSize {
		return fmt.Errorf("%w: repair of block %d with %d bytes", chunk.ErrInvalid, block, len(content))
	}
	if err := s.scrubber.SaveSuspicion(); err != nil {
		s.fail(err)
		return stopped(err)
	}
	id := chunk.LayerID{Ref: ref, Seq: seq}
	err := s.repair(id, block, content)
	if err == nil {
		s.scrubber.MarkRepaired(id, block)
		s.log.Warn("block repaired", "layer", id, "block", block)
	}
	return err
}

// repair writes the block to a new location, which the next checkpoint makes durable. After an
// earlier crash the block is corrupt again, and is repaired again. Writing in place would be wrong
// for a slot that version 0.2.0 allocated twice.
func (s *Store) repair(id chunk.LayerID, block int, content []byte) error {
	defer s.demandCheckpoint()
	return s.change(func() error {
		return s.index.Relocate(partOf(id, block/chunk.PartBlocks), func(entry *index.Entry) error {
			j := block % chunk.PartBlocks
			if entry.Data>>j&1 == 0 || entry.Sums[j] != chunk.Checksum(content) {
				return wrongRepair(id, block)
			}
			entry.Locations[j] = s.buffered(content)
			return nil
		})
	})
}

// wrongRepair returns the error for content that is not that of the block to repair.
func wrongRepair(id chunk.LayerID, block int) error {
	return fmt.Errorf("%w: content does not match the checksum of block %d of %v", chunk.ErrInvalid, block, id)
}

// failOn fails the store if err is not nil, and returns the error for the caller.
func (s *Store) failOn(err error) error {
	if err != nil {
		s.fail(err)
	}
	return stopped(err)
}
