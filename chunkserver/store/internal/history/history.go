package history

import (
	"github.com/localsnap/localsnap/chunkserver/ancestry"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/tokenmap"
)

// A history is the state of one copyset.
type history struct {
	promised chunk.Epoch
	epoch    chunk.Epoch // of the entry at last
	last     chunk.LSN
	commit   chunk.LSN
	tokens   map[chunk.VolumeID]chunk.Token
	changed  map[chunk.VolumeID]struct{} // tokens whose change or deletion is not yet saved
	updater  tokenmap.Updater
	replaced bool // the saved tokens are obsolete

	whole    chunk.Epoch // see Table.Whole
	trusted  chunk.LSN   // see Table.Trusted; used while whole is 0 or the replica has a gap
	presumed chunk.LSN   // see ancestry.Trust; 0 while the replica is whole

	// tail locates the entries after commit, in order. Invariant: the journal retains their
	// segments.
	tail    []Entry
	backing []Entry // empty slice at the start of tail's backing array
}

// promise raises the promised epoch.
func (h *history) promise(epoch chunk.Epoch) {
	if epoch.RestoredSince(h.promised) {
		h.trusted, h.presumed = 0, 0
		h.resaveTokens()
	}
	h.promised = max(h.promised, epoch)
}

// adopt abandons the history for another one. The data stays trusted as far as both are provably equal.
func (h *history) adopt(next ancestry.History) {
	own := ancestry.History{End: chunk.Position{Epoch: h.epoch, LSN: h.last}, Tokens: h.tokens}
	trust := h.trust().After(own, next)
	h.whole, h.trusted, h.presumed = 0, trust.Proven, trust.Presumed
	h.epoch, h.last, h.commit = next.End.Epoch, next.End.LSN, next.End.LSN

	h.tokens = make(map[chunk.VolumeID]chunk.Token)
	h.resaveTokens()
	for volume, token := range next.Tokens {
		h.take(volume, token)
	}
}

// endDistrust makes the next checkpoint delete the saved token of the presumed LSN.
func (h *history) endDistrust() {
	if h.presumed != 0 {
		h.presumed = 0
		h.changed[ancestry.PresumedVolume] = struct{}{}
	}
}

// trust implements [Table.Trust].
func (h *history) trust() ancestry.Trust {
	if chunk.GapOf(h.tokens)&chunk.GapInContent != 0 {
		return ancestry.Trust{}
	}
	return ancestry.Trust{Proven: h.trustedLSN(), Presumed: h.presumed}
}

// trustedLSN implements [Table.Trusted].
func (h *history) trustedLSN() chunk.LSN {
	switch gap := chunk.GapOf(h.tokens); {
	case gap&chunk.GapInContent != 0, h.mayBeUndone():
		return 0
	case h.whole != 0 && gap == 0:
		return h.commit
	}
	return h.trusted
}

// mayBeUndone reports whether a metadata restore may have continued from a history that lacks entries which this
// whole replica has committed. Such a history ends in a later epoch than this one, but before this replica was last in sync.
func (h *history) mayBeUndone() bool { return h.epoch < h.whole && h.promised.RestoredSince(h.whole) }

// take records a token that does not come from an entry, and so makes no other record obsolete.
func (h *history) take(volume chunk.VolumeID, token chunk.Token) {
	if token.Compare(h.tokens[volume]) > 0 {
		h.tokens[volume] = token
		h.changed[volume] = struct{}{}
	}
}

// takeFrom records the token of an entry's operation.
func (h *history) takeFrom(op *chunk.Op) {
	var change tokenmap.Change
	h.tokens, change = h.updater.Take(h.tokens, op)

	if change.Raised {
		h.changed[op.Ref.Volume] = struct{}{}
	}
	for _, id := range change.Covered {
		h.changed[id] = struct{}{}
	}
	if change.PrunedMarks {
		h.resaveTokens()
	}
}

// resaveTokens makes the next checkpoint replace all saved tokens.
func (h *history) resaveTokens() {
	h.replaced = true
	clear(h.changed)
	for volume := range h.tokens {
		h.changed[volume] = struct{}{}
	}
}
