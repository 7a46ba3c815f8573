package wire

import "github.com/localsnap/localsnap/chunkserver/chunk"

// FenceRanges asks the primary of some copysets to replace the tokens of deleted volumes with range fences.
type FenceRanges struct {
	Epochs         map[chunk.CopysetID]chunk.Epoch
	Dead           []chunk.VolumeRange // ascending
	LastAttachment uint64              // the last ID that the metadata had issued when it listed Dead

	// Compact also asks the primary to merge the liveness records that others make redundant.
	Compact bool `json:",omitempty"`
}
