package store

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
)

const (
	// checkBatch is the number of blocks that are sorted by address to find large reads.
	checkBatch = 2 * chunk.Blocks
	// maxGap is the largest gap, in blocks, that a read of the scrub covers.
	maxGap = 16
)

// A storedBlock is a block to verify.
type storedBlock struct {
	at    index.Location
	sum   uint32
	block int32
	seq   chunk.Seq
}

func (e *packed) check(ctx context.Context, report func(Finding), pace func(context.Context, int) error) error {
	if err := e.db.db.Check(ctx.Err); err != nil {
		return err
	}
	volumes, err := e.index.Volumes()
	if err != nil {
		return err
	}
	for _, volume := range volumes {
		indices, err := e.index.Chunks([]chunk.VolumeID{volume})
		if err != nil {
			return err
		}
		for _, i := range indices {
			if err := e.checkChunk(ctx, chunk.Ref{Volume: volume, Index: i}, report, pace); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkChunk also confirms that the allocator counts each block.
func (e *packed) checkChunk(ctx context.Context, ref chunk.Ref, report func(Finding), pace func(context.Context, int) error) error {
	if err := e.Err(); err != nil {
		return err
	}
	var batch []storedBlock
	counter := e.data.Counter()
	unreadable := e.index.Walk(ref, func(i int, entry *index.Entry) (err error) {
		for j := range index.Each(entry.Data) {
			batch = append(batch, storedBlock{entry.Locations[j], entry.Sums[j], int32(i*chunk.PartBlocks + j), entry.Seq})
			if a, stored := entry.Locations[j].Addr(); stored {
				if err := counter.Confirm(a); err != nil {
					report(Finding{Block: -1, Reason: err.Error()})
				}
			}
		}
		if len(batch) >= checkBatch {
			batch, err = batch[:0], e.checkBlocks(ctx, ref, batch, report, pace)
		}
		return err
	})
	if unreadable != nil && !isLost(unreadable) {
		return unreadable
	}
	if err := e.checkBlocks(ctx, ref, batch, report, pace); err != nil || unreadable == nil {
		return err
	}
	if err := e.salvage(ref); err != nil {
		return err
	}
	if lost, err := e.index.Lost(ref); err != nil || len(lost.Parts) == 0 {
		return err
	}
	report(Finding{Ref: ref, Block: -1, Reason: unreadable.Error()})
	return nil
}

// checkBlocks verifies blocks in order of address, with direct reads of up to 1 MiB. A block that
// fails may have moved meanwhile, so it is located and read again before it is reported.
func (e *packed) checkBlocks(ctx context.Context, ref chunk.Ref, batch []storedBlock, report func(Finding), pace func(context.Context, int) error) error {
	slices.SortFunc(batch, func(a, b storedBlock) int { return cmp.Compare(a.at, b.at) })
	aligned := buffer.Share(chunk.MaxOp)
	defer aligned.Unpin()
	doubts := make(map[chunk.Part]uint64)
	for n := 0; len(batch) > 0; batch = batch[n:] {
		first := batch[0].at
		for n = 1; n < len(batch) && batch[n].at-first < readWindow && batch[n].at-batch[n-1].at <= maxGap; {
			n++
		}
		content := aligned.Bytes[:(batch[n-1].at-first+1)*chunk.BlockSize]
		a, read := first.Addr()
		read = read && e.data.ReadDirect(content, a) == nil
		for _, b := range batch[:n] {
			if !read || chunk.Checksum(blockOf(content, int(b.at-first))) != b.sum {
				doubts[chunk.Part{Ref: ref, Seq: b.seq, Part: uint8(b.block / chunk.PartBlocks)}] |= 1 << (b.block % chunk.PartBlocks)
				if a, stored := b.at.Addr(); stored {
					e.data.Uncache(a) // the page cache may hide the corruption
				}
			}
		}
		if err := pace(ctx, n); err != nil {
			return err
		}
	}
	for _, of := range slices.SortedFunc(maps.Keys(doubts), func(a, b chunk.Part) int { return cmp.Or(cmp.Compare(a.Seq, b.Seq), cmp.Compare(a.Part, b.Part)) }) {
		_, _, wrong, err := e.readPart(of)
		if err != nil && !isLost(err) {
			return err
		}
		for j := range index.Each(wrong & doubts[of]) {
			report(Finding{ref, of.Seq, int(of.Part)*chunk.PartBlocks + j, "content does not match the checksum"})
		}
	}
	return e.Err()
}

func (e *packed) audit(report func(error)) error { return e.index.Audit(report) }

// repair writes the block to a new location, which the next checkpoint makes durable. After an
// earlier crash the block is corrupt again, and is repaired again. Writing in place would be wrong
// for a slot that version 0.2.0 allocated twice.
func (e *packed) repair(id chunk.LayerID, block int, content []byte) error {
	defer e.demandCheckpoint()
	return e.change(func() error {
		return e.index.Relocate(partOf(id, block/chunk.PartBlocks), func(entry *index.Entry) error {
			j := block % chunk.PartBlocks
			if entry.Data>>j&1 == 0 || entry.Sums[j] != chunk.Checksum(content) {
				return wrongRepair(id, block)
			}
			entry.Locations[j] = e.buffered(content)
			return nil
		})
	})
}

// change runs fn, which changes the index without a journal record. Such a change is lost in a
// crash, so it must not alter the content of any layer.
func (e *packed) change(fn func() error) error {
	defer e.considerCheckpoint()
	e.applying.Lock()
	defer e.applying.Unlock()
	if err := e.Err(); err != nil {
		return err
	}
	if err := fn(); err != nil {
		return err
	}
	return e.failOn(e.writeBackIfFull())
}
