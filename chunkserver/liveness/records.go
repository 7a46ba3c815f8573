package liveness

import (
	"cmp"
	"slices"
	"sort"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/tokenid"
)

// Merge adds the tokens of another copyset to into.
func Merge(into, from Tokens) {
	for id, token := range from {
		if token.Compare(into[id]) > 0 {
			into[id] = token
		}
	}
}

// Records holds the liveness records of all volumes, as decoded from the tokens of one or more copysets.
type Records struct {
	tokens  Tokens
	dead    map[chunk.VolumeID][]deadRange
	deleted []chunk.VolumeRange // ascending, without overlaps
}

// Decode returns the records in the tokens. The caller must not change the tokens afterward.
func Decode(tokens Tokens) Records {
	var ranges []chunk.VolumeRange
	for id, token := range tokens {
		if id&tokenid.TagMask == tokenid.DeletedTag {
			ranges = append(ranges, chunk.VolumeRange{First: id & keyMask, Last: chunk.VolumeID(token.Seq)})
		}
	}
	slices.SortFunc(ranges, func(a, b chunk.VolumeRange) int { return cmp.Compare(a.First, b.First) })

	records := Records{tokens: tokens, dead: deadRanges(tokens)}
	for _, r := range ranges {
		last := len(records.deleted) - 1
		if last >= 0 && r.First <= records.deleted[last].Last {
			records.deleted[last].Last = max(records.deleted[last].Last, r.Last)
		} else {
			records.deleted = append(records.deleted, r)
		}
	}
	return records
}

// Of returns the record of a volume. It is empty if the tokens have none.
func (r Records) Of(volume chunk.VolumeID) chunk.Liveness {
	if _, isDeleted := find(r.deleted, volume); isDeleted {
		return chunk.Liveness{Volume: volume, Deleted: true}
	}

	size := r.tokens[tokenid.SizeTag|volume]
	_, flattened := r.tokens[tokenid.FlattenedTag|volume]
	l := chunk.Liveness{
		Volume: volume, Rollback: r.tokens[tokenid.RollbackTag|volume].Seq,
		Size: uint64(size.Seq), Resized: size.Attachment, Flattened: flattened,
	}

	for _, dead := range r.dead[volume] {
		last := len(l.Dead) - 1
		switch {
		case !dead.complete:
		case last >= 0 && dead.From <= l.Dead[last].To:
			l.Dead[last].To = max(l.Dead[last].To, dead.To)
		default:
			l.Dead = append(l.Dead, dead.Range)
		}
	}
	return l
}

// find returns the position of the range that contains a volume, if there is one. The ranges must ascend.
func find(ranges []chunk.VolumeRange, volume chunk.VolumeID) (i int, found bool) {
	i = sort.Search(len(ranges), func(i int) bool { return ranges[i].Last >= volume })
	return i, i < len(ranges) && ranges[i].First <= volume
}
