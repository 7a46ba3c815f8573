package chunk

import "github.com/localsnap/localsnap/chunkserver/internal/tokenid"

// A VolumeRange is the volume IDs from First to Last, including both.
type VolumeRange struct {
	First, Last VolumeID
}

// Fence returns the operation that makes a copyset reject the attachments up to floor, for all volumes of the range.
func (r VolumeRange) Fence(floor uint64) Op {
	return Op{Kind: OpFence, Ref: Ref{Volume: tokenid.FenceTag | r.First}, Token: Token{Attachment: floor, Seq: Seq(r.Last)}}
}
