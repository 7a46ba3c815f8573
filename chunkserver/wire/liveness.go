package wire

import "github.com/localsnap/localsnap/chunkserver/chunk"

// StoreLiveness asks the primary of a copyset to commit a volume's liveness record.
type StoreLiveness struct {
	Copyset chunk.CopysetID
	Epoch   chunk.Epoch
	Record  chunk.Liveness
}

// ReadLiveness asks the primary of a copyset for the tokens of its liveness records, in the order of their IDs.
type ReadLiveness struct {
	Copyset chunk.CopysetID
	Epoch   chunk.Epoch
	From    chunk.VolumeID // the smallest ID
}

// LivenessPage is the reply to ReadLiveness.
type LivenessPage struct {
	Tokens map[chunk.VolumeID]chunk.Token
	Next   chunk.VolumeID // From for the next page, or 0 after the last one
}
