package ancestry

import (
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/tokenid"
)

// A restore of the metadata gives a history a later epoch than all others, even if it has resumed from an outdated
// replica. Until the restore is accepted, the history gets only fences. A second restore must then compare it by where
// it ended before the first, or it would overwrite a better replica that has returned since.
//
// So the primaries record these facts as the Seq of four tokens:
//
//	tokenid.ResumedEpoch, tokenid.ResumedLSN  where the history ended before the restore
//	tokenid.Unchanged                         the epoch of the last term that began with only fences since that end
//	tokenid.Changed                           the epoch of the first change of content after a restore
//
// Primaries up to version 0.14.0 write none of them, and may change the content. So each term repeats Unchanged, and a
// term without it ends the proof.

// A Resumption is what a history proves about the restores of the metadata that it has been through.
type Resumption struct {
	// From is where the history ended before the last restore that it has recorded. If it has been through several
	// restores without a change, From precedes the first of them.
	From chunk.Position `json:",omitzero"`

	// Unchanged means that the history has only fences after From.
	Unchanged bool `json:",omitempty"`

	// Changed is the epoch of the first change after the last restore that was followed by one, or 0. That restore was
	// accepted, because nothing changes before the acceptance.
	Changed chunk.Epoch `json:",omitempty"`
}

// Resumption returns what the history proves about restores.
func (h History) Resumption() Resumption {
	if !h.End.Epoch.RestoredSince(0) {
		return Resumption{}
	}

	r := Resumption{
		From:    chunk.Position{Epoch: chunk.Epoch(h.Tokens[tokenid.ResumedEpoch].Seq), LSN: chunk.LSN(h.Tokens[tokenid.ResumedLSN].Seq)},
		Changed: chunk.Epoch(h.Tokens[tokenid.Changed].Seq),
	}
	lastTermVouches := chunk.Epoch(h.Tokens[tokenid.Unchanged].Seq) == h.End.Epoch
	r.Unchanged = lastTermVouches && r.Changed <= r.From.Epoch
	return r
}

// Resume returns the operations that directly follow the mark of a term in an epoch. h is the history before that mark.
func (h History) Resume(epoch chunk.Epoch) []chunk.Op {
	unchanged := record(tokenid.Unchanged, uint64(epoch))
	switch {
	case h.Resumption().Unchanged:
		return []chunk.Op{unchanged}
	case epoch.RestoredSince(h.End.Epoch):
		return []chunk.Op{record(tokenid.ResumedEpoch, uint64(h.End.Epoch)), record(tokenid.ResumedLSN, uint64(h.End.LSN)), unchanged}
	}
	return nil
}

// Change returns the operation that must precede a change of content in an epoch, and whether the history needs it.
func (h History) Change(epoch chunk.Epoch) (op chunk.Op, needed bool) {
	return record(tokenid.Changed, uint64(epoch)), epoch.RestoredSince(chunk.Epoch(h.Tokens[tokenid.Changed].Seq))
}

// record returns the operation that raises the Seq of an ID's token.
func record(id chunk.VolumeID, value uint64) chunk.Op {
	return chunk.Op{Kind: chunk.OpFence, Ref: chunk.Ref{Volume: id}, Token: chunk.Token{Seq: chunk.Seq(value)}}
}
