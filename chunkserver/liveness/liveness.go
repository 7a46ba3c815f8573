// Package liveness stores [chunk.Liveness] records among the tokens of a copyset. It does no I/O.
//
// A token needs no free space, is replicated like any entry, and is copied in a resync. But it has only one number, and
// that number can only grow. A record therefore consists of several tokens:
//
//	ID                        Token.Attachment   Token.Seq
//	DeletedTag | first ID     0                  the last ID of a range of deleted volumes
//	RollbackTag | volume      0                  Rollback
//	SizeTag | volume          Resized            Size
//	FlattenedTag | volume     0                  1
//	DeadOwnerTag | key        0                  the volume of one range in Dead
//	DeadEndTag | key          0                  the end of that range
//
// The key of a range is its start plus a hash of its volume, so the volume yields the start again. A range counts only
// if both of its tokens exist. When another snapshot is deleted, the range before that snapshot grows, and keeps its key.
//
// The largest token of each ID is the newest one. So the records of several copysets are merged like tokens.
//
// A grown range covers the range after it, and a deleted volume needs none of its other tokens. [Compact] erases
// those, so that the tokens grow with the live volumes and snapshots. Version 0.12.0 stores and copies all these
// tokens, but erases none. That does no harm, because an erased token has stated only what another still states.
package liveness

import (
	"cmp"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/tokenid"
)

// Tokens maps the IDs of one copyset, or the merged IDs of several, to their tokens.
type Tokens = map[chunk.VolumeID]chunk.Token

// keyMask selects the part of an ID after its tag.
const keyMask = ^chunk.VolumeID(tokenid.TagMask)

// Is reports whether an ID belongs to a liveness record.
func Is(id chunk.VolumeID) bool {
	tag := id & tokenid.TagMask
	return tokenid.DeletedTag <= tag && tag <= tokenid.DeadEndTag
}

// offset spreads the keys of the volumes' ranges over all keys, by Fibonacci hashing.
func offset(volume chunk.VolumeID) chunk.VolumeID {
	const golden = 0x9e3779b97f4a7c1 // 2^60 divided by the golden ratio
	return volume * golden
}

// Stages returns the operations that store a record. Each stage must be committed before the next one is
// submitted, because a reader takes a later part as proof that the earlier ones are complete.
func Stages(l chunk.Liveness) [][]chunk.Op {
	if l.Deleted {
		return [][]chunk.Op{{deleted(chunk.VolumeRange{First: l.Volume, Last: l.Volume})}}
	}

	var head, dead, flattened []chunk.Op
	if l.Rollback != 0 {
		head = append(head, store(tokenid.RollbackTag|l.Volume, chunk.Token{Seq: l.Rollback}))
	}
	if l.Resized != 0 {
		head = append(head, store(tokenid.SizeTag|l.Volume, chunk.Token{Attachment: l.Resized, Seq: chunk.Seq(l.Size)}))
	}

	for _, r := range l.Dead {
		key := (offset(l.Volume) + chunk.VolumeID(r.From)) & keyMask
		dead = append(dead,
			store(tokenid.DeadOwnerTag|key, chunk.Token{Seq: chunk.Seq(l.Volume)}),
			store(tokenid.DeadEndTag|key, chunk.Token{Seq: r.To}))
	}

	if l.Flattened {
		flattened = append(flattened, store(tokenid.FlattenedTag|l.Volume, chunk.Token{Seq: 1}))
	}
	return [][]chunk.Op{head, dead, flattened}
}

// store returns the operation that raises the token of an ID.
func store(id chunk.VolumeID, token chunk.Token) chunk.Op {
	return chunk.Op{Kind: chunk.OpFence, Ref: chunk.Ref{Volume: id}, Token: token}
}

// deleted returns the operation that records a range of deleted volumes.
func deleted(r chunk.VolumeRange) chunk.Op {
	return store(tokenid.DeletedTag|r.First, chunk.Token{Seq: chunk.Seq(r.Last)})
}

// erase returns the operation that deletes the token of an ID.
func erase(id chunk.VolumeID) chunk.Op { return store(tokenid.Erase, chunk.Token{Seq: chunk.Seq(id)}) }

// Erased returns the ID whose token op deletes, if op is such an operation. It can delete only a part of a liveness record.
func Erased(op *chunk.Op) (id chunk.VolumeID, erases bool) {
	id = chunk.VolumeID(op.Token.Seq)
	return id, op.Ref.Volume == tokenid.Erase && Is(id)
}

// A deadRange is one range of a record's Dead.
type deadRange struct {
	chunk.Range
	key      chunk.VolumeID
	complete bool // both tokens exist; otherwise To is 0
}

// deadRanges returns the ranges that have an owner in the tokens, by volume and sorted by their starts.
func deadRanges(tokens Tokens) map[chunk.VolumeID][]deadRange {
	ranges := make(map[chunk.VolumeID][]deadRange)
	for id, owner := range tokens {
		if id&tokenid.TagMask != tokenid.DeadOwnerTag {
			continue
		}

		key, volume := id&keyMask, chunk.VolumeID(owner.Seq)
		from := chunk.Seq((key - offset(volume)) & keyMask)
		end, complete := tokens[tokenid.DeadEndTag|key]
		ranges[volume] = append(ranges[volume], deadRange{chunk.Range{From: from, To: end.Seq}, key, complete})
	}

	for _, ofVolume := range ranges {
		slices.SortFunc(ofVolume, func(a, b deadRange) int { return cmp.Compare(a.From, b.From) })
	}
	return ranges
}
