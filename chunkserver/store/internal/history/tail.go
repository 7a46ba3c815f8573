package history

import (
	"cmp"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// An Entry locates an uncommitted entry, which other members may have missed.
type Entry struct {
	epoch chunk.Epoch
	lsn   chunk.LSN
	At    journal.Position
	Slots []slots.ID // where its data is stored, if not in the journal
}

// Find returns an entry of a copyset's tail. It reports false if the entry is committed, or the journal has lost it.
func (t *Table) Find(id chunk.CopysetID, lsn chunk.LSN) (Entry, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	h := t.of(id)
	if i, found := h.search(lsn); found {
		return h.tail[i], true
	}
	return Entry{}, false
}

// Pin records the slots of a tail entry. A replay does not decode them from every record, so the caller must supply
// them before the next Capture.
func (t *Table) Pin(id chunk.CopysetID, lsn chunk.LSN, in []slots.ID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	h := t.of(id)
	if i, found := h.search(lsn); found {
		h.tail[i].Slots = in
	}
}

// Before returns the sorted positions of the tail entries in segments before segment.
func (t *Table) Before(segment uint64) []journal.Position {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.beforeLocked(segment)
}

func (t *Table) beforeLocked(segment uint64) (positions []journal.Position) {
	for _, h := range t.byID {
		for _, k := range h.tail {
			if k.At.Segment < segment {
				positions = append(positions, k.At)
			}
		}
	}
	slices.SortFunc(positions, func(a, b journal.Position) int {
		return cmp.Or(cmp.Compare(a.Segment, b.Segment), cmp.Compare(a.Off, b.Off))
	})
	return positions
}

// Forget removes the entry at a position from its tail, so that the journal can free its segment.
func (t *Table) Forget(at journal.Position) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, h := range t.byID {
		h.tail = slices.DeleteFunc(h.tail, func(k Entry) bool { return k.At == at })
	}
}

// Retain handles a replayed record from before the checkpoint. The checkpoint has all its effects
// except the tail. Call Trim after the last such record.
func (t *Table) Retain(r *journal.Record) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if r.Kind == journal.KindEntry || r.Kind == journal.KindReset || r.Kind == journal.KindDrop {
		t.of(r.Copyset).retain(r)
	}
	if r.Damage == journal.Skipped { // it may stand for a reset, which has discarded the entries so far
		for _, h := range t.byID {
			h.tail = nil
		}
	}
}

// Trim drops committed entries from the tails.
func (t *Table) Trim() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, h := range t.byID {
		h.committed(h.commit)
	}
}

// retain updates the tail from a record.
func (h *history) retain(r *journal.Record) {
	switch {
	case r.Kind == journal.KindReset, r.Kind == journal.KindDrop:
		h.tail = nil
	case r.Kind != journal.KindEntry:
	case !r.Kept():
		i, _ := h.search(r.LSN)
		h.tail = h.tail[:i]
		h.growTail()
		h.tail = append(h.tail, Entry{r.Epoch, r.LSN, r.At, r.Slots})
	default:
		// The copy may be of an entry that a later reset discarded.
		i, found := h.search(r.LSN)
		if !found && r.LSN <= h.last {
			h.tail = slices.Insert(h.tail, i, Entry{r.Epoch, r.LSN, r.At, r.Slots})
		} else if found && h.tail[i].epoch == r.Epoch {
			h.tail[i].At = r.At
		}
	}
}

// growTail ensures capacity for one more tail entry, reusing the space that committed entries left
// at the front.
func (h *history) growTail() {
	if len(h.tail) < cap(h.tail) {
		return
	}
	if cap(h.backing) <= 2*len(h.tail) {
		h.backing = make([]Entry, 0, 4*len(h.tail)+16)
	}
	h.tail = append(h.backing, h.tail...)
}

func (h *history) search(lsn chunk.LSN) (int, bool) {
	if n := len(h.tail); n == 0 || h.tail[n-1].lsn < lsn {
		return n, false // the common case
	}
	return slices.BinarySearchFunc(h.tail, lsn, func(k Entry, lsn chunk.LSN) int { return cmp.Compare(k.lsn, lsn) })
}

// committed advances the commit point and drops the tail up to it.
func (h *history) committed(lsn chunk.LSN) {
	h.commit = max(h.commit, min(lsn, h.last))
	i, found := h.search(h.commit)
	if found {
		i++
	}
	h.tail = h.tail[i:]
}
