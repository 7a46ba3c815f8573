package store

import (
	"errors"
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/scrub"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
)

// A store opens despite corruption in its journal, or in the slots of a write that the journal refers to. It
// keeps a corrupt record and the later ones if it can, because they may have been acknowledged. The cost depends on
// what is corrupt:
//
//   - The data of a write: its corrupt blocks are unreadable until they are repaired, like any others.
//   - A record that the checkpoint covers: nothing, because its effects are saved.
//   - The payload of any other record: its copyset has a gap ([chunk.GapInContent]), and needs a resync.
//   - The header of any other record: the journal has a hole, and all copysets have a gap (lostjournal.go). The
//     replay then ends at the first corrupt record after the checkpoint.
//
// In the first two cases, an uncommitted entry cannot be resent (see chunk.CopysetState.Corrupt).

// A journalDamage collects the corruption that a replay has found. The zero value has none.
type journalDamage struct {
	findings []Finding
	blocks   []scrub.Block            // that a write has left corrupt; later ones may have replaced them
	gaps     map[chunk.CopysetID]bool // the copysets that have lost the effect of a record
}

func (d *journalDamage) add(format string, args ...any) {
	d.findings = append(d.findings, Finding{Block: -1, Reason: fmt.Sprintf(format, args...)})
}

// addRecord adds the damage of a replayed record. executed means that the checkpoint covers it.
func (d *journalDamage) addRecord(r *journal.Record, executed bool) {
	if r.Damage != journal.Intact {
		d.add("record at %v: %v", r.At, r.Damage)
	}
	switch {
	case executed, r.Kept():
	case r.Kind == journal.KindDrop:
		delete(d.gaps, r.Copyset)
	case r.Damage == journal.CorruptData:
		d.addBlocks(r.Op)
	case r.Damage == journal.CorruptPayload:
		d.add("copyset %d has lost a change, and must be resynced", r.Copyset)
		if d.gaps == nil {
			d.gaps = make(map[chunk.CopysetID]bool)
		}
		d.gaps[r.Copyset] = true
	}
}

// addBlocks adds the blocks of a write that do not match their checksums, and reports whether there are any.
func (d *journalDamage) addBlocks(op *chunk.Op) (found bool) {
	for i, sum := range op.Sums {
		if chunk.Checksum(blockOf(op.Data, i)) != sum {
			layer := chunk.LayerID{Ref: op.Ref, Seq: op.Token.Seq}
			d.blocks = append(d.blocks, scrub.Block{Layer: layer, Index: int(op.Off/chunk.BlockSize) + i})
			found = true
		}
	}
	return found
}

// handleDamage makes the disk suspect after a replay that has found corruption, and starts the repair of
// the blocks. It takes a checkpoint, so that no later replay finds a gap that a resync has closed.
func (s *Store) handleDamage(d *journalDamage) error {
	if len(d.findings) == 0 {
		return nil
	}
	for _, f := range d.findings {
		s.log.Error("damage found", "where", f)
	}
	s.scrubber.MarkSuspect()
	for _, b := range d.blocks {
		// Block records the damage, unless the block was replaced or deleted.
		_, err := s.Block(b.Layer.Ref, b.Layer.Seq, b.Index)
		if err != nil && !errors.Is(err, ErrDamaged) && !errors.Is(err, chunk.ErrInvalid) {
			return err
		}
	}
	return s.checkpoint(false)
}
