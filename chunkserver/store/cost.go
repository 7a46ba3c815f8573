package store

import (
	"errors"
	"fmt"
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
)

// This file estimates the space that an operation needs, for its admission on a drive that is nearly full.

// A Cost is the space that a write needs, in bytes. Blocks that replace a block which the write's layer holds alone
// are not included, because they need space only until the next checkpoint.
type Cost struct {
	Growth   uint64 // for new blocks
	Replaced uint64 // for blocks that hide one of an older layer, until a purge frees that
	Index    uint64 // for the first page of a new chunk

	Covers bool // older layers have data below some of the new blocks
}

// WriteCost returns the cost of a write. views lists all views of the volume, with the head first. If it is nil, a
// snapshot may read any block of an older layer.
//
// WriteCost does not wait for the disk. If it needs index records that are not cached, or reference counts that only
// a checkpoint updates, it starts that work and returns [chunk.ErrNotReady].
func (s *Store) WriteCost(op *chunk.Op, views []*chunk.View) (cost Cost, err error) {
	for i, blocks := range index.PartsOf(op.Off, op.Len) {
		g, err := s.index.Growth(partOf(chunk.LayerID{Ref: op.Ref, Seq: op.Token.Seq}, i), blocks, views)
		if errors.Is(err, index.ErrWouldBlock) {
			s.queuePrefetch(prefetch{ref: op.Ref, parts: index.TouchedParts(op)})
			return Cost{}, fmt.Errorf("%w: the index records of chunk %v are being read", chunk.ErrNotReady, op.Ref)
		}
		if errors.Is(err, index.ErrUncounted) {
			s.demandCheckpoint()
			return Cost{}, fmt.Errorf("%w: the shared blocks of chunk %v are being counted", chunk.ErrNotReady, op.Ref)
		}
		if err != nil { // a write replaces a lost record
			g = index.Growth{New: blocks}
		}
		cost.Growth += uint64(bits.OnesCount64(g.New)) * chunk.BlockSize
		cost.Replaced += uint64(bits.OnesCount64(g.Replaced)) * chunk.BlockSize
		cost.Covers = cost.Covers || g.Covers
		if g.First {
			cost.Index = chunk.BlockSize
		}
	}
	return cost, nil
}

// TrimCost returns the bytes that an OpZero may add to the index. useful is false only if the trim certainly hides and
// frees nothing. TrimCost may wait for the disk.
func (s *Store) TrimCost(copyset chunk.CopysetID, op *chunk.Op) (bytes uint64, useful bool) {
	present, err := s.index.LayerParts(chunk.LayerID{Ref: op.Ref, Seq: op.Token.Seq})
	if err == nil && index.TouchedParts(op)&^present == 0 {
		return 0, true
	}
	found, err := s.index.MayHaveData(copyset, op.Ref)
	return chunk.BlockSize, found || err != nil // the zero entries of a whole chunk fill one page
}

// entryBytes is about the size of an index entry with all blocks of a part.
const entryBytes = 320

// FlattenCost returns the bytes that an OpFlatten may add to the index. It adds no data.
func FlattenCost(op *chunk.Op) uint64 {
	return uint64(bits.OnesCount64(index.TouchedParts(op))) * entryBytes
}
