package store

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math/bits"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
)

// Finding is a problem that a check or scrub found.
type Finding struct {
	Ref    chunk.Ref // volume 0 for the whole store
	Seq    chunk.Seq
	Block  int // -1 for the whole layer
	Reason string
}

func (f Finding) String() string {
	if f.Ref.Volume == 0 {
		return f.Reason
	}
	if f.Block < 0 {
		return fmt.Sprintf("%v: %s", chunk.LayerID{Ref: f.Ref, Seq: f.Seq}, f.Reason)
	}
	return fmt.Sprintf("block %d of %v: %s", f.Block, chunk.LayerID{Ref: f.Ref, Seq: f.Seq}, f.Reason)
}

// Check verifies every block on disk against its checksum, and the index.
// It passes each problem to report, and returns an error only if the check itself fails.
// It may run concurrently with any other method.
func (s *Store) Check(ctx context.Context, report func(Finding)) error {
	if err := s.Checkpoint(ctx); err != nil {
		return err
	}
	return s.check(ctx, report, unpaced)
}

// unpaced is a pace function without a rate limit.
func unpaced(ctx context.Context, _ int) error { return ctx.Err() }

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

	shared bool
}

func (s *Store) check(ctx context.Context, report func(Finding), pace func(context.Context, int) error) error {
	if err := s.meta.KV().Check(ctx.Err); err != nil {
		return err
	}
	volumes, err := s.index.Volumes()
	if err != nil {
		return err
	}
	verified := newVerifiedBlocks(pace)
	for _, volume := range volumes {
		indices, err := s.index.Chunks([]chunk.VolumeID{volume})
		if err != nil {
			return err
		}
		for _, i := range indices {
			if err := s.checkInPass(ctx, chunk.Ref{Volume: volume, Index: i}, verified, report, pace); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkInPass verifies the blocks of a chunk that its pass has not verified yet. It also confirms that the allocator
// counts each block, and that the index lists each layer.
func (s *Store) checkInPass(ctx context.Context, ref chunk.Ref, verified *verifiedBlocks, report func(Finding), pace func(context.Context, int) error) error {
	if err := s.Err(); err != nil {
		return err
	}
	if err := s.index.CheckLists(ref); err != nil {
		return err
	}

	var batch []storedBlock
	counter, skipped := s.data.Counter(), 0
	unreadable := s.index.Walk(ref, func(i int, entry *index.Entry) (err error) {
		shared, done := verified.among(entry, counter)
		skipped += bits.OnesCount64(done)
		for j := range index.Each(entry.Data &^ done) {
			batch = append(batch, storedBlock{entry.Locations[j], entry.Sums[j], int32(i*chunk.PartBlocks + j), entry.Seq, shared>>j&1 != 0})
			if a, stored := entry.Locations[j].Addr(); stored {
				if err := counter.Confirm(a); err != nil {
					report(Finding{Block: -1, Reason: err.Error()})
				}
			}
		}
		if len(batch) >= checkBatch {
			batch, err = batch[:0], s.checkBlocks(ctx, ref, batch, verified, report, pace)
		}
		return err
	})
	if unreadable != nil && !isLost(unreadable) {
		return unreadable
	}
	if skipped > 0 {
		if err := verified.skip(ctx, skipped); err != nil {
			return err
		}
	}
	if err := s.checkBlocks(ctx, ref, batch, verified, report, pace); err != nil || unreadable == nil {
		return err
	}
	if err := s.salvage(ref); err != nil {
		return err
	}
	if lost, err := s.index.Lost(ref); err != nil || len(lost.Parts) == 0 {
		return err
	}
	report(Finding{Ref: ref, Block: -1, Reason: unreadable.Error()})
	return nil
}

// checkBlocks verifies blocks in order of address, with direct reads of up to 1 MiB. A block that
// fails may have moved meanwhile, so it is located and read again before it is reported.
func (s *Store) checkBlocks(ctx context.Context, ref chunk.Ref, batch []storedBlock, verified *verifiedBlocks, report func(Finding), pace func(context.Context, int) error) error {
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
		read = read && s.data.ReadDirect(content, a) == nil
		for _, b := range batch[:n] {
			if !read || chunk.Checksum(blockOf(content, int(b.at-first))) != b.sum {
				doubts[chunk.Part{Ref: ref, Seq: b.seq, Part: uint8(b.block / chunk.PartBlocks)}] |= 1 << (b.block % chunk.PartBlocks)
			} else if b.shared {
				verified.add(blockspace.Addr(b.at))
			}
		}
		if err := pace(ctx, n); err != nil {
			return err
		}
	}
	for _, of := range slices.SortedFunc(maps.Keys(doubts), func(a, b chunk.Part) int { return cmp.Or(cmp.Compare(a.Seq, b.Seq), cmp.Compare(a.Part, b.Part)) }) {
		wrong, err := s.confirmCorrupt(of, doubts[of], aligned.Bytes[:chunk.PartSize])
		if err != nil && !isLost(err) {
			return err
		}
		for j := range index.Each(wrong) {
			report(Finding{ref, of.Seq, int(of.Part)*chunk.PartBlocks + j, "content does not match the checksum"})
		}
	}
	return s.Err()
}

// confirmCorrupt returns those of some blocks of a part that are corrupt at their current location. scratch is an
// aligned buffer for one part.
func (s *Store) confirmCorrupt(of chunk.Part, some uint64, scratch []byte) (wrong uint64, err error) {
	s.stable.RLock()
	defer s.stable.RUnlock()
	for {
		epoch := s.data.Epoch()
		entry, err := s.entry(of)
		if err != nil || some&entry.Data == 0 {
			return 0, err
		}

		wrong, current := s.readEntry(of, &entry, some, scratch)
		for j := range index.Each(some & entry.Data &^ wrong) {
			if s.cacheHidesCorruption(entry.Locations[j], entry.Sums[j], blockOf(scratch, 0)) {
				wrong |= 1 << j
			}
		}
		if current && s.data.Epoch() == epoch {
			return wrong, nil
		}
	}
}

// cacheHidesCorruption reports whether the drive lacks a block that an ordinary read has returned intact. It then drops the
// cached copy, so that the block does not count as repaired.
func (s *Store) cacheHidesCorruption(at index.Location, sum uint32, scratch []byte) bool {
	a, stored := at.Addr()
	if !stored || s.buffer.ReadPlaced(scratch, a) {
		return false
	}
	if s.data.ReadDirect(scratch, a) == nil && chunk.Checksum(scratch) == sum {
		return false
	}
	s.data.Uncache(a)
	return true
}
