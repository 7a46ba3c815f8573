package store

import (
	"cmp"
	"errors"
	"fmt"
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/rangefence"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
	"github.com/localsnap/localsnap/chunkserver/store/internal/slotwrite"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// The methods in this file need applying to be held.

const allBlocks = ^uint64(0)

func partOf(id chunk.LayerID, i int) chunk.Part {
	return chunk.Part{Ref: id.Ref, Seq: id.Seq, Part: uint8(i)}
}

func (s *Store) execute(r *journal.Record, by index.Stamp) (err error) {
	op := r.Op
	switch op.Kind {
	case chunk.OpWrite:
		err = s.write(op, r.Slots, by)
	case chunk.OpZero:
		err = s.freeing(func() error { return s.zero(op, by) })
	case chunk.OpPurge:
		err = s.freeing(func() error { return s.index.Purge(op, by) })
	case chunk.OpFlatten:
		err = s.freeing(func() error { return s.flatten(op, by) })
	case chunk.OpFence: // a fence only records its token
		if rangefence.Is(op.Ref.Volume) { // only a checkpoint frees the tokens that it replaces
			s.urgent.Store(true)
		}
	default:
		err = fmt.Errorf("%w: operation of unknown kind %d", chunk.ErrInvalid, op.Kind)
	}
	if err != nil {
		return err
	}
	return s.writeBackIfFull()
}

// freeing makes a change whose effect on the used space should be visible soon.
func (s *Store) freeing(change func() error) error {
	err := change()
	if s.index.Stats().Freeing {
		s.urgent.Store(true)
	}
	return err
}

// A slot cannot be overwritten in place until a checkpoint has saved it. One is due when this many
// slots were written, and small writes have replaced this many blocks out of place.
const (
	maxUnsavedSlots = 256 << 20 / chunk.PartSize
	maxDisplaced    = 1024
)

// write applies a write. If in is not nil, the data is already in those slots.
//
// A small write replaces a block of its own layer in place if it can, so that random writes do not
// scatter a volume. After a crash the block may be torn, or differ from its saved checksum, but
// replay writes it again.
func (s *Store) write(op *chunk.Op, in []slots.ID, by index.Stamp) error {
	id, n := chunk.LayerID{Ref: op.Ref, Seq: op.Token.Seq}, 0
	inPlace := in == nil && s.stable.TryLock()
	if inPlace {
		defer s.stable.Unlock()
	}
	for i, blocks := range index.PartsOf(op.Off, op.Len) {
		err := s.index.Edit(partOf(id, i), by, func(entry *index.Entry) error {
			if in != nil && entry.Data == allBlocks {
				s.replaced++
			}
			for j := bits.TrailingZeros64(blocks); j < bits.Len64(blocks); j++ {
				switch at, replaces := entry.Locations[j], entry.Data>>j&1 != 0; {
				case in != nil:
					entry.Set(j, index.Location(blockspace.First(in[n/chunk.PartBlocks]))+index.Location(j), op.Sums[n])
				case replaces && inPlace && s.index.Overwritable(at):
					s.buffer.Overwrite(blockspace.Addr(at), blockOf(op.Data, n))
					entry.Set(j, at, op.Sums[n])
				default:
					if replaces {
						s.displaced++
					}
					entry.Set(j, s.buffered(blockOf(op.Data, n)), op.Sums[n])
				}
				n++
			}
			return nil
		})
		if err != nil {
			return err
		}
		s.scrubber.MarkReplaced(partOf(id, i), blocks)
	}
	if in == nil {
		s.busy.Store(true)
	}
	if !slotwrite.WholeParts(op) {
		s.smallWrites++
	}
	s.slotWrites += len(in)
	if s.wantsSpares() || s.slotWrites >= maxUnsavedSlots && s.displaced >= maxDisplaced {
		s.demandCheckpoint()
	}
	return nil
}

func (s *Store) zero(op *chunk.Op, by index.Stamp) error {
	for i, blocks := range index.PartsOf(op.Off, op.Len) {
		of := chunk.Part{Ref: op.Ref, Seq: op.Token.Seq, Part: uint8(i)}
		if err := s.setZero(of, blocks, by); err != nil {
			return err
		}
		s.scrubber.MarkReplaced(of, blocks)
	}
	return nil
}

func (s *Store) setZero(of chunk.Part, blocks uint64, by index.Stamp) error {
	return s.index.Edit(of, by, func(entry *index.Entry) error {
		entry.SetZero(blocks)
		return nil
	})
}

// setLost marks an entry as lost, because it depends on one that is.
func (s *Store) setLost(of chunk.Part, keep uint64, by index.Stamp) error {
	return s.index.Edit(of, by, func(entry *index.Entry) error {
		entry.Data, entry.Zero = entry.Data&keep, entry.Zero&keep
		entry.Forget()
		return nil
	})
}

// flatten gives a clone the blocks in a range that any of its views reads from the parent, by
// sharing their locations. It also takes over those of the parent's zero blocks that hide data: a
// gateway with the clone open still reads through to the parent, where a purge may free the zeros
// but not the data below them.
func (s *Store) flatten(op *chunk.Op, by index.Stamp) error {
	lacks, err := s.index.Lacks(op, true)
	if err != nil {
		return err
	}
	var source index.Entry
	for _, lack := range lacks {
		to := func(seq chunk.Seq) chunk.Part { return chunk.Part{Ref: op.Ref, Seq: seq, Part: uint8(lack.Part)} }
		if lack.Zeros != 0 {
			err = errors.Join(err, s.setZero(to(0), lack.Zeros, by))
		}
		if lack.Unknown != 0 {
			err = errors.Join(err, s.setLost(to(0), allBlocks, by), s.setLost(to(1), allBlocks, by))
		}
		for _, from := range lack.Sources {
			if err := s.shareable(partOf(from.From, lack.Part), from.Blocks, &source); err != nil {
				return err
			}
			err = errors.Join(err, s.index.Inherit(to(from.To), by, from.Blocks, func(entry *index.Entry) error {
				for j := range index.Each(from.Blocks & source.Data) {
					entry.Set(j, source.Locations[j], source.Sums[j])
				}
				if from.Blocks&^source.Data != 0 {
					entry.Forget()
				}
				return nil
			}))
		}
	}
	return err
}

// shareable sets entry to a part of a layer, such that another layer can use the locations of the
// given blocks.
func (s *Store) shareable(of chunk.Part, blocks uint64, entry *index.Entry) error {
	if err := s.index.Source(of, entry); err != nil || unmoved(entry)&blocks == 0 {
		return err
	}
	content, readable, err := s.readLayerFile(of, unmoved(entry))
	if err != nil {
		return err
	}
	if err := s.adopt([]chunk.Part{of}, content, readable); err != nil {
		return err
	}
	err = s.index.Source(of, entry)
	for j := range index.Each(unmoved(entry)) {
		entry.Locations[j] = index.Missing + index.Location(j)
	}
	return err
}

// replace applies a copy. The blocks that it omits must be present, and so must those that it
// shares.
func (s *Store) replace(r *journal.Record, by index.Stamp) error {
	err := s.freeing(func() error { return s.install(r.Copied, r.Placed, by) })
	if errors.Is(err, chunk.ErrNotReady) {
		for _, a := range r.Placed {
			s.index.Discard(blockspace.Addr(a))
		}
	} else if err != nil {
		return err
	}
	return cmp.Or(s.writeBackIfFull(), err)
}

// install applies a copy. If placed is not nil, the sent blocks are already at those addresses.
func (s *Store) install(c *chunk.Copy, placed []uint64, by index.Stamp) error {
	var shared, source index.Entry
	for _, from := range c.Shared {
		if err := s.shareable(partOf(from.From, int(c.Part.Part)), from.Blocks, &source); err != nil {
			return err
		}
		sums := from.Sums
		for j := range index.Each(from.Blocks) {
			if source.Data>>j&1 == 0 || source.Sums[j] != sums[0] {
				unmet := fmt.Errorf("%w: copy of %v shares blocks that %v does not have", chunk.ErrNotReady, c.Part, from.From)
				if source.Lost { // this may be the replay of a copy that succeeded
					return cmp.Or(s.setLost(c.Part, 0, by), unmet)
				}
				return unmet
			}
			shared.Set(j, source.Locations[j], sums[0])
			sums = sums[1:]
		}
	}
	if err := s.index.Source(c.Part, &source); err != nil {
		return err
	}
	if missing := c.Data &^ c.Sent &^ c.Lost &^ shared.Data &^ source.Data; missing != 0 {
		return fmt.Errorf("%w: copy of %v omits blocks %x, which this replica does not have", chunk.ErrNotReady, c.Part, missing)
	}
	stale := s.Whole(by.Copyset) == 0
	if stale && c.Lost != 0 {
		if err := s.retain(c, by.Copyset); err != nil {
			return err
		}
	}
	s.scrubber.MarkReplaced(c.Part, c.Sent|shared.Data)
	apply := func(entry *index.Entry) error {
		sent, unknown, unstored := 0, unknownBlocks(c), shared.Unstored()
		for j := range index.Each(c.Data &^ unknown) {
			switch bit := uint64(1) << j; {
			case c.Sent&bit != 0 && placed != nil:
				entry.Set(j, index.Location(placed[sent]), c.Sums[sent])
				sent++
			case c.Sent&bit != 0:
				entry.Set(j, s.buffered(blockOf(c.Content, sent)), c.Sums[sent])
				sent++
			case shared.Data&bit != 0:
				entry.Set(j, shared.Locations[j], shared.Sums[j])
				if unstored&bit != 0 {
					s.scrubber.MarkMissing(chunk.LayerID{Ref: c.Ref, Seq: c.Seq}, int(c.Part.Part)*chunk.PartBlocks+j)
				}
			case c.Lost&bit != 0:
				sum := lostSum(c, j)
				if entry.Data&bit == 0 || entry.Sums[j] != sum {
					entry.Set(j, index.Missing+index.Location(j), sum)
				}
				// Repair it when a replica that has it returns.
				s.scrubber.MarkMissing(chunk.LayerID{Ref: c.Ref, Seq: c.Seq}, int(c.Part.Part)*chunk.PartBlocks+j)
			}
		}
		if stale && unknown != 0 {
			entry.Data, entry.Zero = 0, 0
			entry.Forget()
		}
		entry.Data = c.Data&^unknown | entry.Data&unknown
		entry.Zero = c.Zero | entry.Zero&unknown
		entry.Lost = entry.Lost && unknown != 0
		if entry.Lost {
			s.scrubber.MarkMissing(chunk.LayerID{Ref: c.Ref}, -1)
		}
		return nil
	}
	if shared.Data != 0 {
		return s.index.Inherit(c.Part, by, shared.Data, apply)
	}
	return s.index.Edit(c.Part, by, apply)
}
