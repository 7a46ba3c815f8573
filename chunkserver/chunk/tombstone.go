package chunk

import (
	"cmp"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/internal/tokenid"
)

// A Tombstone records that the data of a volume has moved to another volume. Metadata that is restored
// from before the move still refers to the old volume, which would otherwise read as zeros.
//
// A copyset stores a tombstone as the tokens of two IDs that no volume has. Stores therefore retain it
// permanently, and resyncs copy it. A later move replaces it, because its successor has a larger ID.
//
//	ID                         Token.Seq
//	SuccessorTag | Volume      Successor
//	RangeTag | Successor       Range.First<<32 | Range.Count
type Tombstone struct {
	Volume    VolumeID
	Successor VolumeID
	Range     CopysetRange // of the successor; never zero
}

// Ops returns the operations that store t in a copyset. They must be submitted in order.
func (t Tombstone) Ops() []Op {
	return []Op{
		{Kind: OpFence, Ref: Ref{Volume: tokenid.RangeTag | t.Successor}, Token: Token{Seq: Seq(t.Range.First)<<32 | Seq(t.Range.Count)}},
		{Kind: OpFence, Ref: Ref{Volume: tokenid.SuccessorTag | t.Volume}, Token: Token{Seq: Seq(t.Successor)}},
	}
}

// CompletesTombstone reports whether o is the last of [Tombstone.Ops].
func (o *Op) CompletesTombstone() bool { return o.Ref.Volume&tokenid.TagMask == tokenid.SuccessorTag }

// Tombstones returns the tombstones among the tokens of a copyset, sorted by volume.
func Tombstones(tokens map[VolumeID]Token) (found []Tombstone) {
	for id, token := range tokens {
		if id&tokenid.TagMask != tokenid.SuccessorTag {
			continue
		}
		successor := VolumeID(token.Seq)
		packed := tokens[tokenid.RangeTag|successor].Seq
		r := CopysetRange{First: CopysetID(packed >> 32), Count: int(uint32(packed))}
		found = append(found, Tombstone{Volume: id &^ tokenid.TagMask, Successor: successor, Range: r})
	}
	slices.SortFunc(found, func(a, b Tombstone) int { return cmp.Compare(a.Volume, b.Volume) })
	return found
}
