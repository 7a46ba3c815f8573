package store

import (
	"errors"
	"io/fs"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
)

// flatten gives the clone the blocks of a range that some view of it reads from its
// parent, and that the parent has. Of the parent's zeros it gets those that hide data:
// a gateway that has the clone open goes on with a view that reads through to the parent, and a
// purge there may free the zeros, but not the data.
//
// Most blocks of a chunk come from one layer of the parent, as a rule. Those become
// layer 0, which no write ever goes to, and shares the file that they are in. The
// others are copied to layer 1: every view of the clone sees that, too, as it is where
// its first writes go. What lies in slots is never copied: both name the same slot.
func (s *Store) flatten(op *chunk.Op, by layer.Stamp) error {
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
		// The checksums are those that the parent has, not computed from what was copied.
		if err := s.layers.Write(to, by, r.First, r.Sums); err != nil {
			return err
		}
	}
	return nil
}

// Lacking returns the operations that give a chunk of a clone what some view of it reads from its
// parent: few if that is little, none if it is nothing. As what is frozen does not change, no
// more can be lacking later.
func (s *Store) Lacking(ref chunk.Ref, views []*chunk.View) (ops []chunk.Op, err error) {
	if err := s.Err(); err != nil {
		return nil, err
	}
	lacks, err := s.layers.Lacks(&chunk.Op{Ref: ref, Len: chunk.Size, Views: views})
	lacks.Spans(chunk.MaxOp/chunk.BlockSize, func(first, n int) {
		ops = append(ops, chunk.Op{
			Kind: chunk.OpFlatten, Ref: ref, Off: uint32(first * chunk.BlockSize), Len: uint32(n * chunk.BlockSize), Views: views,
		})
	})
	return ops, err
}

// share gives the base of a clone the file of the layer that has most, if the database has that
// as it is. Otherwise a replay of the journal would write to it again, and have the
// whole file copied for that.
func (s *Store) share(lacks *layer.Lack, base chunk.LayerID) error {
	saved, err := s.layers.Inherit(*lacks.Most, base)
	if err != nil {
		return err
	}
	if !saved {
		s.demandCheckpoint()
		return nil
	}
	if lacks.Apart { // a file without blocks tells how many layers have the slots
		file, err := s.files.Repairing(*lacks.Most)
		if err != nil {
			return err
		}
		s.files.Wrote(file)
	}
	return s.files.Share(*lacks.Most, base)
}

// copyRun copies the blocks of a run. Those that don't match their checksums
// are copied like the others: under the old checksum they stay what they
// are, damaged, and are never returned. So are those that can't be read.
func (s *Store) copyRun(id chunk.LayerID, r layer.Run) error {
	from, err := s.reading(r.From, r.Slot)
	if errors.Is(err, fs.ErrNotExist) {
		s.log.Error("block to be flattened is lost", "layer", r.From, "block", r.First)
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
			s.log.Error("block to be flattened is damaged", "layer", r.From, "block", r.First+i)
		}
	}
	if r.Slot != 0 {
		return to.Write(content, r.First)
	}
	return from.CopyTo(to, r.First, len(r.Sums))
}
