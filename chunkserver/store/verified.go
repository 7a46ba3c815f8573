package store

import (
	"context"

	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
)

// verifiedBlocks lists the shared blocks that one pass over many chunks has found intact, so that it reads each of them
// once. A corrupt block is not listed, so the pass reports it for each of its layers. If a listed address is reused
// during the pass, its new block waits for the next one, like all new data.
type verifiedBlocks struct {
	// skip is called with the number of blocks that a chunk did not have to read.
	skip func(ctx context.Context, blocks int) error

	bitmaps map[blockspace.Addr]*[bitmapBlocks / 64]uint64 // by the address divided by bitmapBlocks
}

// bitmapBlocks is the number of blocks per bitmap. The bitmaps take about 35 MiB for 1 TiB of shared data.
const bitmapBlocks = 4096

func newVerifiedBlocks(skip func(context.Context, int) error) *verifiedBlocks {
	return &verifiedBlocks{skip: skip, bitmaps: make(map[blockspace.Addr]*[bitmapBlocks / 64]uint64)}
}

// among returns the shared blocks of an entry, and those of them that are listed.
func (v *verifiedBlocks) among(entry *index.Entry, counter *blockspace.Counter) (shared, listed uint64) {
	for span := range entry.Spans() {
		shared |= span.Among(counter.Shared(span.Slot))

		first := blockspace.First(span.Slot)
		if bitmap := v.bitmaps[first/bitmapBlocks]; bitmap != nil {
			listed |= span.Among(bitmap[first%bitmapBlocks/64])
		}
	}
	return shared, shared & listed
}

func (v *verifiedBlocks) add(a blockspace.Addr) {
	if v.bitmaps[a/bitmapBlocks] == nil {
		v.bitmaps[a/bitmapBlocks] = new([bitmapBlocks / 64]uint64)
	}
	v.bitmaps[a/bitmapBlocks][a%bitmapBlocks/64] |= 1 << (a % 64)
}

// blocksPerIndexBlock is about the number of blocks whose index records fill one block.
const blocksPerIndexBlock = 1024

// paceOfRecords returns a verifiedBlocks.skip that passes the size of the skipped blocks' index records to pace.
func paceOfRecords(pace func(context.Context, int) error) func(context.Context, int) error {
	return func(ctx context.Context, blocks int) error { return pace(ctx, blocks/blocksPerIndexBlock) }
}
