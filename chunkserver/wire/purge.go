package wire

import "github.com/localsnap/localsnap/chunkserver/chunk"

// Purge asks a copyset's primary to purge the chunks of a volume that have a layer in any of
// Ranges.
type Purge struct {
	Copyset chunk.CopysetID
	Epoch   chunk.Epoch
	Volume  chunk.VolumeID
	Views   [][]byte  // see chunk.Op.Views
	UpTo    chunk.Seq // see chunk.Op.UpTo
	Ranges  []chunk.Range
	From    uint32 `json:",omitempty"` // first chunk index to consider
}

// Purged is the reply to Purge, sent on completion or after a time limit.
type Purged struct {
	Chunks int    // number of chunks purged
	Next   uint32 `json:",omitempty"` // Purge.From for the rest, or 0 if the copyset is done
}
