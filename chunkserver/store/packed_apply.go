package store

import (
	"cmp"
	"errors"
	"fmt"
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// The methods in this file need applying to be held.

const allBlocks = ^uint64(0)

func partOf(id chunk.LayerID, i int) chunk.Part {
	return chunk.Part{Ref: id.Ref, Seq: id.Seq, Part: uint8(i)}
}

func (e *packed) execute(r *journal.Record, stamp layer.Stamp) (err error) {
	op, by := r.Op, index.Stamp(stamp)
	switch op.Kind {
	case chunk.OpWrite:
		err = e.write(op, r.Slots, by)
	case chunk.OpZero:
		err = e.freeing(func() error { return e.zero(op, by) })
	case chunk.OpPurge:
		err = e.freeing(func() error { return e.index.Purge(op, by) })
	case chunk.OpFlatten:
		err = e.freeing(func() error { return e.flatten(op, by) })
	case chunk.OpFence: // a fence only records its token
	default:
		err = fmt.Errorf("%w: operation of unknown kind %d", chunk.ErrInvalid, op.Kind)
	}
	if err != nil {
		return err
	}
	return e.writeBackIfFull()
}

// freeing makes a change whose effect on the used space should be visible soon.
func (e *packed) freeing(change func() error) error {
	err := change()
	if e.index.Stats().Freeing {
		e.urgent.Store(true)
	}
	return err
}

// buffered copies a block to the write-back buffer and returns its location.
func (e *packed) buffered(content []byte) index.Location {
	return index.Buffered + index.Location(e.buffer.Add(content))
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
func (e *packed) write(op *chunk.Op, in []slots.ID, by index.Stamp) error {
	id, n := chunk.LayerID{Ref: op.Ref, Seq: op.Token.Seq}, 0
	inPlace := in == nil && e.stable.TryLock()
	if inPlace {
		defer e.stable.Unlock()
	}
	for i, blocks := range index.PartsOf(op.Off, op.Len) {
		err := e.index.Edit(partOf(id, i), by, func(entry *index.Entry) error {
			if in != nil && entry.Data == allBlocks {
				e.replaced++
			}
			for j := bits.TrailingZeros64(blocks); j < bits.Len64(blocks); j++ {
				switch at, replaces := entry.Locations[j], entry.Data>>j&1 != 0; {
				case in != nil:
					entry.Set(j, index.Location(blockspace.First(in[n/chunk.PartBlocks]))+index.Location(j), op.Sums[n])
				case replaces && inPlace && e.index.Overwritable(at):
					e.buffer.Overwrite(blockspace.Addr(at), blockOf(op.Data, n))
					entry.Set(j, at, op.Sums[n])
				default:
					if replaces {
						e.displaced++
					}
					entry.Set(j, e.buffered(blockOf(op.Data, n)), op.Sums[n])
				}
				n++
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	if in == nil {
		e.smallWrites.Store(true)
		e.busy.Store(true)
	}
	e.slotWrites += len(in)
	maxReplaced := max(maxUnreferencedSlots, int(e.spares.Load())/4) // fewer checkpoints if space allows
	if e.replaced >= maxReplaced && !e.smallWrites.Load() || e.slotWrites >= maxUnsavedSlots && e.displaced >= maxDisplaced {
		e.demandCheckpoint()
	}
	return nil
}

func (e *packed) zero(op *chunk.Op, by index.Stamp) error {
	for i, blocks := range index.PartsOf(op.Off, op.Len) {
		if err := e.setZero(chunk.Part{Ref: op.Ref, Seq: op.Token.Seq, Part: uint8(i)}, blocks, by); err != nil {
			return err
		}
	}
	return nil
}

func (e *packed) setZero(of chunk.Part, blocks uint64, by index.Stamp) error {
	return e.index.Edit(of, by, func(entry *index.Entry) error {
		entry.SetZero(blocks)
		return nil
	})
}

// setLost marks an entry as lost, because it depends on one that is.
func (e *packed) setLost(of chunk.Part, keep uint64, by index.Stamp) error {
	return e.index.Edit(of, by, func(entry *index.Entry) error {
		entry.Data, entry.Zero, entry.Lost = entry.Data&keep, entry.Zero&keep, true
		return nil
	})
}

// flatten gives a clone the blocks in a range that any of its views reads from the parent, by
// sharing their locations. It also takes over those of the parent's zero blocks that hide data: a
// gateway with the clone open still reads through to the parent, where a purge may free the zeros
// but not the data below them.
func (e *packed) flatten(op *chunk.Op, by index.Stamp) error {
	lacks, err := e.index.Lacks(op, true)
	if err != nil {
		return err
	}
	var source index.Entry
	for _, lack := range lacks {
		to := func(seq chunk.Seq) chunk.Part { return chunk.Part{Ref: op.Ref, Seq: seq, Part: uint8(lack.Part)} }
		if lack.Zeros != 0 {
			err = errors.Join(err, e.setZero(to(0), lack.Zeros, by))
		}
		if lack.Unknown != 0 {
			err = errors.Join(err, e.setLost(to(0), allBlocks, by), e.setLost(to(1), allBlocks, by))
		}
		for _, s := range lack.Sources {
			if err := e.shareable(partOf(s.From, lack.Part), s.Blocks, &source); err != nil {
				return err
			}
			err = errors.Join(err, e.index.Inherit(to(s.To), by, func(entry *index.Entry) error {
				for j := range index.Each(s.Blocks & source.Data) {
					entry.Set(j, source.Locations[j], source.Sums[j])
				}
				entry.Lost = entry.Lost || s.Blocks&^source.Data != 0
				return nil
			}))
		}
	}
	return err
}

// shareable sets entry to a part of a layer, such that another layer can use the locations of the
// given blocks.
func (e *packed) shareable(of chunk.Part, blocks uint64, entry *index.Entry) error {
	if err := e.index.Source(of, entry); err != nil || unmoved(entry)&blocks == 0 {
		return err
	}
	content, readable, err := e.readLayerFile(of, unmoved(entry))
	if err != nil {
		return err
	}
	if err := e.adopt([]chunk.Part{of}, content, readable); err != nil {
		return err
	}
	err = e.index.Source(of, entry)
	for j := range index.Each(unmoved(entry)) {
		entry.Locations[j] = index.Missing + index.Location(j)
	}
	return err
}

// replace applies a copy. The blocks that it omits must be present, and so must those that it
// shares.
func (e *packed) replace(r *journal.Record, stamp layer.Stamp) error {
	err := e.freeing(func() error { return e.install(r.Copied, r.Placed, index.Stamp(stamp)) })
	if errors.Is(err, ErrNotReady) {
		for _, a := range r.Placed {
			e.index.Discard(blockspace.Addr(a))
		}
	} else if err != nil {
		return err
	}
	return cmp.Or(e.writeBackIfFull(), err)
}

// install applies a copy. If placed is not nil, the sent blocks are already at those addresses.
func (e *packed) install(c *chunk.Copy, placed []uint64, by index.Stamp) error {
	var shared, source index.Entry
	for _, s := range c.Shared {
		if err := e.shareable(partOf(s.From, int(c.Part.Part)), s.Blocks, &source); err != nil {
			return err
		}
		sums := s.Sums
		for j := range index.Each(s.Blocks) {
			if source.Data>>j&1 == 0 || source.Sums[j] != sums[0] {
				unmet := fmt.Errorf("%w: copy of %v shares blocks that %v does not have", ErrNotReady, c.Part, s.From)
				if source.Lost { // this may be the replay of a copy that succeeded
					return cmp.Or(e.setLost(c.Part, 0, by), unmet)
				}
				return unmet
			}
			shared.Set(j, source.Locations[j], sums[0])
			sums = sums[1:]
		}
	}
	edit := e.index.Edit
	if shared.Data != 0 {
		edit = e.index.Inherit
	}
	return edit(c.Part, by, func(entry *index.Entry) error {
		if missing := c.Data &^ c.Sent &^ c.Lost &^ shared.Data &^ entry.Data; missing != 0 {
			return fmt.Errorf("%w: copy of %v omits blocks %x, which this replica does not have", ErrNotReady, c.Part, missing)
		}
		sent, unknown := 0, unknownBlocks(c)
		for j := range index.Each(c.Data &^ unknown) {
			switch bit := uint64(1) << j; {
			case c.Sent&bit != 0 && placed != nil:
				entry.Set(j, index.Location(placed[sent]), c.Sums[sent])
				sent++
			case c.Sent&bit != 0:
				entry.Set(j, e.buffered(blockOf(c.Content, sent)), c.Sums[sent])
				sent++
			case shared.Data&bit != 0:
				entry.Set(j, shared.Locations[j], shared.Sums[j])
			case c.Lost&bit != 0:
				sum := c.LostSums[bits.OnesCount64(c.Lost&(bit-1))]
				if entry.Data&bit == 0 || entry.Sums[j] != sum {
					entry.Set(j, index.Missing+index.Location(j), sum)
				}
				// Repair it when a replica that has it returns.
				e.scrubber.markDamaged(chunk.LayerID{Ref: c.Ref, Seq: c.Seq}, int(c.Part.Part)*chunk.PartBlocks+j)
			}
		}
		if e.Whole(by.Copyset) == 0 { // the replica is stale
			entry.Data, entry.Zero, entry.Lost = 0, 0, true
		}
		entry.Data = c.Data&^unknown | entry.Data&unknown
		entry.Zero = c.Zero | entry.Zero&unknown
		entry.Lost = entry.Lost && unknown != 0
		if entry.Lost {
			e.scrubber.markDamaged(chunk.LayerID{Ref: c.Ref}, -1)
		}
		return nil
	})
}

func (e *packed) clear(ref chunk.Ref, by layer.Stamp) error {
	return e.freeing(func() error { return e.index.Delete(ref, index.Stamp(by)) })
}

func (e *packed) resynced(copyset chunk.CopysetID, lsn chunk.LSN) { e.index.SetHorizon(copyset, lsn) }

func (e *packed) writeBackIfFull() error {
	if e.buffer.Len() < e.batch {
		return nil
	}
	return e.writeBack()
}

// writeBack gives the buffered blocks their addresses, in order of volume and position, and starts
// writing them. It first waits for the previous batch.
func (e *packed) writeBack() error {
	if e.buffer.Len() == 0 {
		return nil
	}
	if err := e.buffer.Wait(); err != nil {
		return fmt.Errorf("write back: %w", err)
	}
	if _, err := e.measure(); err != nil {
		return err
	}
	if err := e.index.Settle(e.place); err != nil {
		return err
	}
	e.gathering = false
	e.buffer.Start()
	return nil
}

// place gives the buffered blocks of one part their addresses. The newest block at each position
// comes first, and a complete set of those gets a slot of its own, where one read finds it.
func (e *packed) place(entries []index.Entry) (err error) {
	var (
		newest [chunk.PartBlocks]*index.Location
		older  []*index.Location
		n      int
	)
	for i := range entries {
		for j := range index.Each(entries[i].Data) {
			switch at := &entries[i].Locations[j]; {
			case *at < index.Buffered:
			case e.buffer.Placed(uint64(*at-index.Buffered)) != 0: // shared with a volume placed before
				*at = index.Location(e.buffer.Placed(uint64(*at - index.Buffered)))
			case newest[j] == nil:
				newest[j] = at
				n++
			default:
				older = append(older, at)
			}
		}
	}
	addrs := e.addrs[:0]
	if n == chunk.PartBlocks {
		for _, slot := range e.data.Claim(1) {
			for j := range blockspace.Addr(n) {
				addrs = append(addrs, blockspace.First(slot)+j)
			}
		}
	}
	if addrs, err = e.data.Allocate(addrs, n-len(addrs), e.gathering); err != nil {
		return err
	}
	if addrs, err = e.data.Allocate(addrs, len(older), e.gathering); err != nil {
		return err
	}
	e.addrs = addrs
	for _, list := range [][]*index.Location{newest[:], older} {
		for _, at := range list {
			if at == nil {
				continue
			}
			number := uint64(*at - index.Buffered)
			if e.buffer.Placed(number) == 0 {
				e.buffer.Place(number, addrs[0])
			} else {
				e.index.Discard(addrs[0])
			}
			*at, addrs = index.Location(e.buffer.Placed(number)), addrs[1:]
		}
	}
	return nil
}
