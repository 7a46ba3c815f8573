// Package rangefence replaces the tokens of deleted volumes with one fence for each range of IDs, so that the tokens of
// a copyset grow only with the live volumes. It does no I/O.
//
// A copyset cannot just delete such a token, because it would admit a fenced writer again. Nor can it reject the IDs
// permanently, because a metadata restore can bring a deleted volume back. A range fence therefore rejects only the
// attachments up to its floor, which is the largest attachment in the tokens that it replaces.
//
// A range fence is the token of an ID that no volume has, so all versions store it, and copy it in a resync.
//
//	ID                     tokenid.FenceTag | the first ID of the range
//	Token.Attachment       the floor
//	Token.Seq              the last ID of the range
//
// # Invariants
//
//   - A token is deleted or overwritten only by a fence that rejects all that the token has rejected.
//   - The largest attachment among a copyset's tokens does not change. It reveals outdated metadata.
//   - Tombstones, gaps, losses and marks are never deleted, because their IDs exceed those of all volumes.
//
// After a restore, the leader also submits range fences for live volumes, which reject the writers from before that
// restore. So ranges can overlap. The largest floor then applies.
package rangefence

import (
	"maps"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/tokenid"
)

// maxVolume is the largest ID that a volume can have.
const maxVolume = ^chunk.VolumeID(tokenid.TagMask)

// A fence rejects the attachments up to floor, for the volumes from first to last.
type fence struct {
	first, last chunk.VolumeID
	floor       uint64
}

// Is reports whether the token of an ID is a range fence.
func Is(id chunk.VolumeID) bool { return id&tokenid.TagMask == tokenid.FenceTag }

// fenceOf returns the smallest fence that rejects all that the token of an ID rejects.
func fenceOf(id chunk.VolumeID, token chunk.Token) fence {
	if Is(id) {
		return fence{id &^ tokenid.TagMask, min(chunk.VolumeID(token.Seq), maxVolume), token.Attachment}
	}
	return fence{id, id, token.Attachment}
}

// id returns the ID whose token stores f.
func (f fence) id() chunk.VolumeID { return tokenid.FenceTag | f.first }

// op returns the operation that stores f.
func (f fence) op() chunk.Op {
	return chunk.VolumeRange{First: f.first, Last: f.last}.Fence(f.floor)
}

// covers reports whether f rejects all that other rejects.
func (f fence) covers(other fence) bool {
	contains := f.first <= other.first && other.last <= f.last
	return contains && other.floor <= f.floor
}

// weakens reports whether storing f would overwrite a fence that f does not cover.
func (f fence) weakens(tokens map[chunk.VolumeID]chunk.Token) bool {
	token, taken := tokens[f.id()]
	return taken && !f.covers(fenceOf(f.id(), token))
}

// covered returns the IDs of the other tokens that f covers. It visits either the range or the tokens, whichever is smaller.
func (f fence) covered(tokens map[chunk.VolumeID]chunk.Token) (ids []chunk.VolumeID) {
	visit := func(id chunk.VolumeID) {
		token, found := tokens[id]
		if found && id != f.id() && f.covers(fenceOf(id, token)) {
			ids = append(ids, id)
		}
	}

	if wide := f.last-f.first >= chunk.VolumeID(len(tokens)); wide {
		for id := range tokens {
			visit(id)
		}
		return ids
	}
	for id := f.first; id <= f.last; id++ {
		visit(id)
		visit(tokenid.FenceTag | id)
	}
	return ids
}

// A Pruner deletes the tokens of one copyset that range fences cover. The zero value is ready for use.
type Pruner struct {
	holes int // tokens deleted since the map was allocated
}

// Prune deletes the tokens that the range fence in tokens[id] covers. The caller must continue with the returned map.
// That is a new one after many deletions, because a Go map never returns its memory.
func (p *Pruner) Prune(tokens map[chunk.VolumeID]chunk.Token, id chunk.VolumeID) (left map[chunk.VolumeID]chunk.Token, deleted []chunk.VolumeID) {
	deleted = fenceOf(id, tokens[id]).covered(tokens)
	for _, covered := range deleted {
		delete(tokens, covered)
	}

	p.holes += len(deleted)
	if p.holes <= len(tokens) {
		return tokens, deleted
	}
	p.holes = 0
	return maps.Collect(maps.All(tokens)), deleted
}
