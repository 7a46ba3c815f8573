package history

import (
	"maps"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// HasGap reports whether a replica has a gap.
func (t *Table) HasGap(id chunk.CopysetID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return chunk.HasGap(t.of(id).tokens)
}

// MarkGaps records gaps in the histories of some copysets. Call it at the end of a replay, because a resync
// that the journal has after a lost record has relied on that record.
func (t *Table) MarkGaps(gaps map[chunk.CopysetID]bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id := range gaps {
		t.of(id).addGap(chunk.GapInContent)
	}
}

// TruncateAll gives every history a gap at its end, and returns the ascending copysets that are not empty.
func (t *Table) TruncateAll() (withData []chunk.CopysetID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(t.byID)) {
		h := t.byID[id]
		h.truncate()
		if h.last > 0 {
			withData = append(withData, id)
		}
	}
	return withData
}

// Renew gives some histories a gap at their end, and promises an epoch for each, in place of the promises that a lost
// journal may have had.
func (t *Table) Renew(epochs map[chunk.CopysetID]chunk.Epoch) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, epoch := range epochs {
		h := t.of(id)
		h.truncate()
		h.promise(epoch)
	}
}

// truncate records that entries after the end of the history may be lost. A replica with a gap sends no entries, so
// it needs no tail. Its real commit point is retained as the trusted LSN.
func (h *history) truncate() {
	h.trusted = h.trustedLSN()
	h.commit, h.tail = h.last, nil
	h.addGap(chunk.GapAtEnd)
}

// addGap adds to the gap of the replica.
func (h *history) addGap(gap chunk.Gap) {
	h.take(chunk.GapVolume, (chunk.GapOf(h.tokens) | gap).Token(h.tokens))
}
