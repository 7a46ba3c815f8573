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

	// Chunks, unless empty, lists the ascending indices of the chunks to purge.
	Chunks []uint32 `json:",omitempty"`
}

// Purged is the reply to Purge, sent on completion or after a time limit.
type Purged struct {
	Chunks int    // number of chunks purged
	Next   uint32 `json:",omitempty"` // Purge.From for the rest, or 0 if the copyset is done
}

// FindClean asks a primary for those of its copysets in which a Purge of Volume and Ranges would succeed
// without selecting a chunk. The reply omits every copyset for which the primary cannot establish that.
type FindClean struct {
	Copysets map[chunk.CopysetID]chunk.Epoch
	Volume   chunk.VolumeID
	Ranges   []chunk.Range
}

// Overwritten asks the leader to purge the chunks in which a volume's writer has replaced blocks of older layers.
type Overwritten struct {
	Volume chunk.VolumeID
	Chunks []uint32 `json:",omitempty"` // ascending indices
}

// VolumeViews is the reply to Overwritten, sent after the purge. It is empty if a purge would free nothing that the
// volume's writer overwrites.
type VolumeViews struct {
	Views [][]byte  `json:",omitempty"` // as in Purge, with the head first
	UpTo  chunk.Seq `json:",omitempty"`
}
