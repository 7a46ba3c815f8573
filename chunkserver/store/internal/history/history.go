package history

import "github.com/localsnap/localsnap/chunkserver/chunk"

// A history is the state of one copyset.
type history struct {
	promised chunk.Epoch
	epoch    chunk.Epoch // of the entry at last
	last     chunk.LSN
	commit   chunk.LSN
	tokens   map[chunk.VolumeID]chunk.Token
	changed  map[chunk.VolumeID]struct{} // tokens not yet saved
	replaced bool                        // the saved tokens are obsolete

	whole   chunk.Epoch // see Table.Whole
	trusted chunk.LSN   // see Table.Trusted; used while whole is 0 or the replica has a gap

	// tail locates the entries after commit, in order. Invariant: the journal retains their
	// segments.
	tail    []Entry
	backing []Entry // empty slice at the start of tail's backing array
}

// promise raises the promised epoch.
func (h *history) promise(epoch chunk.Epoch) {
	if epoch.RestoredSince(h.promised) {
		h.trusted = 0
	}
	h.promised = max(h.promised, epoch)
}

// leave abandons the history. The data stays trusted up to the commit point, unless a resync was in
// progress.
func (h *history) leave() {
	h.whole, h.trusted = 0, h.trustedLSN()
	h.tokens, h.replaced = make(map[chunk.VolumeID]chunk.Token), true
	clear(h.changed)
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

func (h *history) take(volume chunk.VolumeID, token chunk.Token) {
	if token.Compare(h.tokens[volume]) > 0 {
		h.tokens[volume] = token
		h.changed[volume] = struct{}{}
	}
}
