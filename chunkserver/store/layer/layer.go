// Package layer describes the parts of a layer, and reads the layer metadata of the directory formats before 7 for
// their conversion. It never reads or writes block data.
//
// A layer is the set of blocks written to a chunk at one sequence number. Each block of a layer is
// absent, holds data, or is zero, which hides older layers.
package layer

import "github.com/localsnap/localsnap/chunkserver/chunk"

// A Part is what a layer has in one part: the blocks of Data, and those of Zero. All others are absent.
type Part struct {
	Data, Zero uint64
	Sums       [chunk.PartBlocks]uint32 // of the blocks in Data
}

// A Digest sums up the content of one layer of a chunk. Two stores with
// the same layer have the same digest for it. Two with different layers have
// different ones unless the checksums of all blocks that differ agree by
// chance: one in 2^32 for a single block.
type Digest struct {
	Seq    chunk.Seq
	Digest [16]byte
}
