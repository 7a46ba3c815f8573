package wire

import (
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/space"
)

// Space asks which volumes have changed, and how much space some volumes use in the listed
// copysets. All replicas are identical, so the leader queries one chunkserver per copyset.
type Space struct {
	Since    uint64 // Spaced.As of the previous reply, or 0
	Pool     int    // size of the first range
	Copysets []chunk.CopysetID
	Volumes  []SpaceOf `json:",omitempty"`
	From     uint32    `json:",omitempty"` // first chunk to measure in Volumes[0]
}

// SpaceOf identifies a volume to measure.
type SpaceOf struct {
	ID, Root  chunk.VolumeID
	Range     chunk.CopysetRange `json:",omitzero"` // zero for the first range
	Turns     []space.Turn       `json:",omitempty"`
	UpTo      chunk.Seq          // Turns is complete up to here
	Relatives bool               `json:",omitempty"` // others may share files with it
}

// Spaced is the reply to Space.
type Spaced struct {
	As      uint64
	Altered []chunk.VolumeID `json:",omitempty"` // volumes changed since Space.Since

	// Lives has the encoded space.Lives for a prefix of Space.Volumes. If Next is not 0, the last
	// one is incomplete and continues at chunk Next.
	Lives [][]byte `json:",omitempty"`
	Next  uint32   `json:",omitempty"`
}
