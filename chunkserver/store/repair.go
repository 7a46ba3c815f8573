package store

import (
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Repair restores a corrupt block from content that another replica supplied. It rejects
// content that does not match the local checksum, so it cannot make anything worse. A repair is
// not journaled and does not change the copyset's history.
func (s *Store) Repair(ref chunk.Ref, seq chunk.Seq, block int, content []byte) error {
	if block < 0 || block >= chunk.Blocks || len(content) != chunk.BlockSize {
		return fmt.Errorf("%w: repair of block %d with %d bytes", chunk.ErrInvalid, block, len(content))
	}
	if err := s.rememberDamage(); err != nil {
		s.fail(err)
		return stopped(err)
	}
	id := chunk.LayerID{Ref: ref, Seq: seq}
	s.repairing.RLock()
	err := s.current().repair(id, block, content)
	s.repairing.RUnlock()
	if err == nil {
		s.scrubber.markRepaired(id, block)
		s.log.Warn("block repaired", "layer", id, "block", block)
	}
	return err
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
