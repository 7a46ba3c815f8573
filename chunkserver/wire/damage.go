package wire

import "github.com/localsnap/localsnap/chunkserver/chunk"

// PeekOlder asks a member for an older state of some parts of one chunk. The reply is a [PeekedParts],
// whose Until is the LSN as of which the copies are correct. Blocks that the member cannot supply are
// lost in them, with checksum 0.
//
// Without Retained, it asks a syncing member for the parts that have not changed since it was in sync.
type PeekOlder struct {
	Peek
	Parts    []chunk.Part
	Retained bool `json:",omitempty"` // it asks for the blocks that a resync has replaced with lost ones
}

// Rescue asks the primary to repair the chunks after After while the caller still has all its blocks.
// The caller's replica is correct up to Trusted. The reply is a [Continued].
type Rescue struct {
	Stream
	After   chunk.Ref
	Trusted chunk.LSN
}

// AcceptOlder asks an in-sync member to replace the unreadable blocks of a volume, in the chunks after
// After, with their retained versions. The reply is a [Continued].
type AcceptOlder struct {
	Copyset chunk.CopysetID
	Volume  chunk.VolumeID
	After   chunk.Ref
}

// Continued is the reply to a request that works through chunks for a limited time.
type Continued struct {
	After chunk.Ref // for the next request; zero if the work is done
}

// Difference is a member's report that the in-sync replicas of a copyset differ, although each matches its own checksums.
type Difference struct {
	Copyset chunk.CopysetID
	Epoch   chunk.Epoch // of the comparison
	Chunks  []chunk.Ref // the first few
	More    bool        `json:",omitempty"` // further chunks differ

	// Outvoted, unless 0, is the only member that differs from the others, which can read those chunks. Only the primary
	// sets it. If the configuration after Epoch takes that member out, its resync removes the difference.
	Outvoted chunk.ChunkserverID `json:",omitempty"`
}

// Unreadable is a chunkserver's report of the blocks that it cannot read.
type Unreadable struct {
	Copysets []DamagedCopyset  `json:",omitempty"` // all that have such blocks, ascending
	Ranges   []UnreadableRange `json:",omitempty"` // the positions of those blocks, up to a limit

	// Unlocated means that there may be corrupt blocks in any other copyset too, as after a restart.
	Unlocated bool `json:",omitempty"`

	// Verified lists the copysets of [Heard].Verify whose replica the chunkserver has just read in full.
	Verified []chunk.CopysetID `json:",omitempty"`
}

// DamagedCopyset summarizes the unreadable blocks of one replica.
type DamagedCopyset struct {
	Copyset chunk.CopysetID
	Volumes []chunk.VolumeID // the first few

	// Hashes by which to compare replicas. Retained is 0 if there is no older version of any block.
	Blocks, Retained uint64

	Partial bool `json:",omitempty"` // the hashes cover only the first chunks
	More    bool `json:",omitempty"` // Volumes or Unreadable.Ranges omits some
}

// UnreadableRange is a range of a layer that a replica cannot read.
type UnreadableRange struct {
	Copyset  chunk.CopysetID
	Layer    chunk.LayerID
	Off, Len uint32 // bytes in the chunk
	Retained bool   `json:",omitempty"` // the replica has an older version
}
