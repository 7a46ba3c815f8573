package liveness

import (
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/tokenid"
)

// A Compaction lists the operations that shrink the records of one copyset. The erasures lose no information, if they
// are submitted only after all merges are committed.
type Compaction struct {
	Merges, Erasures []chunk.Op
}

// Compact plans to replace the records in each range of deleted volumes with one token, and to erase the ranges of
// sequence numbers that others cover. The ranges of deleted volumes must ascend.
func Compact(tokens Tokens, deletedVolumes []chunk.VolumeRange) (c Compaction) {
	within := make([][]chunk.VolumeID, len(deletedVolumes))
	for id, token := range tokens {
		volumes, known := subject(id, token)
		if i, found := find(deletedVolumes, volumes.First); known && found && volumes.Last <= deletedVolumes[i].Last {
			within[i] = append(within[i], id)
		}
	}
	for i, ids := range within {
		c.merge(tokens, deletedVolumes[i], ids)
	}

	for volume, ranges := range deadRanges(tokens) {
		if _, isDeleted := find(deletedVolumes, volume); !isDeleted {
			c.eraseCovered(ranges)
		}
	}
	return c
}

// subject returns the volumes that a token describes, if it is part of a record and names them itself.
func subject(id chunk.VolumeID, token chunk.Token) (volumes chunk.VolumeRange, known bool) {
	switch key := id & keyMask; id & tokenid.TagMask {
	case tokenid.DeletedTag:
		return chunk.VolumeRange{First: key, Last: chunk.VolumeID(token.Seq)}, true
	case tokenid.RollbackTag, tokenid.SizeTag, tokenid.FlattenedTag:
		return chunk.VolumeRange{First: key, Last: key}, true
	case tokenid.DeadOwnerTag:
		return chunk.VolumeRange{First: chunk.VolumeID(token.Seq), Last: chunk.VolumeID(token.Seq)}, true
	}
	return chunk.VolumeRange{}, false
}

// merge replaces the tokens of some IDs with one for a whole range of deleted volumes.
func (c *Compaction) merge(tokens Tokens, volumes chunk.VolumeRange, ids []chunk.VolumeID) {
	isCompact := len(ids) == 0 || len(ids) == 1 && ids[0]&tokenid.TagMask == tokenid.DeletedTag
	if isCompact {
		return
	}

	whole := deleted(volumes)
	if whole.Token.Compare(tokens[whole.Ref.Volume]) > 0 {
		c.Merges = append(c.Merges, whole)
	}

	for _, id := range ids {
		switch {
		case id&tokenid.TagMask == tokenid.DeadOwnerTag:
			c.eraseRange(id & keyMask)
		case id != whole.Ref.Volume:
			c.Erasures = append(c.Erasures, erase(id))
		}
	}
}

// eraseCovered erases each dead range of a volume that lies within an earlier range. An interrupted compaction can leave
// the owner token of a range without its end token. That counts as an empty range, so it is erased too.
func (c *Compaction) eraseCovered(ascending []deadRange) {
	var reach chunk.Seq
	for _, r := range ascending {
		if max(r.From, r.To) <= reach {
			c.eraseRange(r.key)
		}
		reach = max(reach, r.To)
	}
}

// eraseRange erases both tokens of a range. The owner goes last, because a later compaction finds a range through it.
func (c *Compaction) eraseRange(key chunk.VolumeID) {
	c.Erasures = append(c.Erasures, erase(tokenid.DeadEndTag|key), erase(tokenid.DeadOwnerTag|key))
}
