package store

import (
	"fmt"
	"math/bits"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
)

func (s *legacy) execute(r *journal.Record, by layer.Stamp) error {
	op := r.Op
	s.touched.add(op.Ref)
	switch op.Kind {
	case chunk.OpWrite:
		if r.Slots != nil {
			return s.applySlotWrite(op, r.Slots, by)
		}
		return s.write(op, by)
	case chunk.OpZero:
		return s.zero(op, by)
	case chunk.OpPurge:
		return s.purge(op, by)
	case chunk.OpFlatten:
		return s.flatten(op, by)
	case chunk.OpFence:
		return nil // a fence only records its token
	}
	return fmt.Errorf("%w: operation of unknown kind %d", chunk.ErrInvalid, op.Kind)
}

// lock locks all chunks with the given index, so that layer files and their metadata change
// together, and returns the locked mutex. Readers take it only to reread a block whose checksum did
// not match.
func (s *legacy) lock(index uint32) *sync.Mutex {
	mu := &s.changing[index%uint32(len(s.changing))]
	mu.Lock()
	return mu
}

// write stores blocks in the layer's file, then updates the metadata. A reader in between sees a
// checksum mismatch and rereads under the lock.
func (s *legacy) write(op *chunk.Op, by layer.Stamp) error {
	id := chunk.LayerID{Ref: op.Ref, Seq: op.Token.Seq}
	defer s.lock(op.Ref.Index).Unlock()
	file, err := s.files.Writing(id) // under the lock, or a checkpoint could still delete the file
	if err != nil {
		return err
	}
	defer s.files.Wrote(file)
	first, _ := blocks(op.Off, op.Len)
	if err := file.Write(op.Data, first); err != nil {
		return err
	}
	if err := s.layers.Write(id, by, first, op.Sums); err != nil {
		return err
	}
	for i := first / chunk.PartBlocks; i*chunk.PartBlocks < first+len(op.Sums); i++ {
		if err := s.evacuate(id, by, i, file); err != nil {
			return err
		}
	}
	return nil
}

// zero marks blocks as zero. The layer's previous data is freed after the next checkpoint.
func (s *legacy) zero(op *chunk.Op, by layer.Stamp) error {
	defer s.lock(op.Ref.Index).Unlock()
	first, n := blocks(op.Off, op.Len)
	return s.layers.Zero(chunk.LayerID{Ref: op.Ref, Seq: op.Token.Seq}, by, first, n)
}

func (s *legacy) purge(op *chunk.Op, by layer.Stamp) error {
	defer s.lock(op.Ref.Index).Unlock()
	return s.layers.Purge(op, by)
}

func (s *legacy) clear(ref chunk.Ref, _ layer.Stamp) error {
	s.touched.add(ref)
	defer s.lock(ref.Index).Unlock()
	return s.layers.Clear(ref)
}

// replace applies a copy. The blocks that it omits must already be present.
func (s *legacy) replace(r *journal.Record, by layer.Stamp) error {
	c := r.Copied
	s.touched.add(c.Ref)
	id := chunk.LayerID{Ref: c.Ref, Seq: c.Seq}
	defer s.lock(c.Ref.Index).Unlock()
	has, err := s.layers.Part(id, int(c.Part.Part))
	if err != nil {
		return err
	}
	if missing := c.Data &^ c.Sent &^ c.Lost &^ has.Data; missing != 0 {
		return fmt.Errorf("%w: copy of %v omits blocks %x, which this replica does not have", ErrNotReady, c.Part, missing)
	}
	if err := s.writeSent(id, c); err != nil {
		return err
	}
	if err := s.layers.Replace(c, by); err != nil {
		return err
	}
	for m := c.Lost; m != 0; m &= m - 1 { // repair it when a replica that has it returns
		s.scrubber.markDamaged(id, int(c.Part.Part)*chunk.PartBlocks+bits.TrailingZeros64(m))
	}
	return nil
}

// writeSent writes the blocks included in c to the layer's file. The chunk must be locked.
func (s *legacy) writeSent(id chunk.LayerID, c *chunk.Copy) error {
	if c.Sent == 0 {
		return nil
	}
	file, err := s.files.Writing(id)
	if err != nil {
		return err
	}
	defer s.files.Wrote(file)
	content := c.Content
	return layer.InPart(int(c.Part.Part), c.Sent).Runs(func(first, n int) error {
		run := content[:n*chunk.BlockSize]
		content = content[len(run):]
		return file.Write(run, first)
	})
}
