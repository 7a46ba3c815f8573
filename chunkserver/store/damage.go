package store

import (
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/scrub"
)

// damagedAt records a corrupt block and returns the error that describes it.
func (s *Store) damagedAt(id chunk.LayerID, block int) error {
	s.markUnreadable(id, block)
	return &DamageError{id.Ref, id.Seq, block}
}

// markUnreadable records a block that a read has found to be corrupt or missing.
func (s *Store) markUnreadable(id chunk.LayerID, block int) {
	switch step := s.recoveryOf(id.Ref); {
	case step == awaitsResync: // the resync replaces the block, or the scrub after it finds the block again
	case step == awaitsScrub, s.isMissing(id, block):
		s.scrubber.MarkMissing(id, block)
	default:
		s.scrubber.MarkDamaged(id, block)
	}
}

// isMissing reports whether a block has no location on this disk.
func (s *Store) isMissing(id chunk.LayerID, block int) bool {
	entry, err := s.index.Entry(partOf(id, block/chunk.PartBlocks))
	return err == nil && entry.Unstored()>>(block%chunk.PartBlocks)&1 != 0
}

// saveDamage saves the suspect flag and the unrepaired count.
func (s *Store) saveDamage(summary scrub.Summary) error {
	return s.saving(func() error { return s.meta.SaveDamage(summary) })
}
