package store

import (
	"errors"
	"io/fs"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
)

// flatten gives a clone the blocks in a range that any of its views reads from the parent. It also
// takes over those of the parent's zero blocks that hide data: a gateway with the clone open still
// reads through to the parent, where a purge may free the zeros but not the data below them.
//
// Usually one parent layer supplies most of a chunk. Its blocks become layer 0, which is never
// written and hard-links the parent's file. The other blocks are copied to layer 1, which takes the
// clone's first writes and is therefore in all its views. Blocks in slots are not copied: both
// layers reference the same slot.
func (s *legacy) flatten(op *chunk.Op, by layer.Stamp) error {
	defer s.lock(op.Ref.Index).Unlock()
	lacks, err := s.layers.Lacks(op)
	if err != nil {
		return err
	}
	base, rest := chunk.LayerID{Ref: op.Ref, Seq: 0}, chunk.LayerID{Ref: op.Ref, Seq: 1}
	err = lacks.Zeros.Runs(func(first, n int) error { return s.layers.Zero(base, by, first, n) })
	if err != nil || len(lacks.Runs) == 0 {
		return err
	}
	if !lacks.Begun {
		if err := s.share(&lacks, base); err != nil {
			return err
		}
	}
	shared, err := s.files.Same(*lacks.Most, base)
	if err != nil {
		return err
	}
	for _, r := range lacks.Runs {
		to := base
		if r.From != *lacks.Most {
			to = rest
		}
		shares, err := s.layers.Share(to, by, r)
		if err != nil {
			return err
		}
		if shares {
			continue
		}
		if to == rest || !shared || r.Slot != 0 {
			if err := s.copyRun(to, r); err != nil {
				return err
			}
		}
		// Keep the parent's checksums, so that corruption stays detectable.
		if err := s.layers.Write(to, by, r.First, r.Sums); err != nil {
			return err
		}
	}
	return nil
}

// share links the clone's base layer to the file of its main source layer, provided that the source
// is fully checkpointed. Otherwise a replay would write to the source again, which would copy the
// whole file.
func (s *legacy) share(lacks *layer.Lack, base chunk.LayerID) error {
	saved, err := s.layers.Inherit(*lacks.Most, base)
	if err != nil {
		return err
	}
	if !saved {
		s.demandCheckpoint()
		return nil
	}
	if lacks.Apart { // an empty file's link count tracks how many layers share the slots
		file, err := s.files.Repairing(*lacks.Most)
		if err != nil {
			return err
		}
		s.files.Wrote(file)
	}
	return s.files.Share(*lacks.Most, base)
}

// copyRun copies a run of blocks. Corrupt and unreadable blocks keep their old checksums, so they
// stay detectably corrupt and are never returned.
func (s *legacy) copyRun(id chunk.LayerID, r layer.Run) error {
	from, err := s.reading(r.From, r.Slot)
	if errors.Is(err, fs.ErrNotExist) {
		s.log.Error("flatten: source layer file is missing", "layer", r.From, "block", r.First)
		return nil
	}
	if err != nil {
		return err
	}
	defer s.files.Release(from)
	to, err := s.files.Writing(id)
	if err != nil {
		return err
	}
	defer s.files.Wrote(to)
	content := make([]byte, len(r.Sums)*chunk.BlockSize)
	from.Salvage(content, r.First)
	for i, sum := range r.Sums {
		if chunk.Checksum(blockOf(content, i)) != sum {
			s.log.Error("flatten: source block is corrupt", "layer", r.From, "block", r.First+i)
		}
	}
	if r.Slot != 0 {
		return to.Write(content, r.First)
	}
	return from.CopyTo(to, r.First, len(r.Sums))
}
