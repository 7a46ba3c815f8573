package store

import (
	"cmp"
	"slices"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// histories is what is known of each copyset, as of what has been applied.
type histories struct {
	mu   sync.Mutex
	byID map[chunk.CopysetID]*history
}

// A history is one copyset's.
type history struct {
	promised chunk.Epoch
	epoch    chunk.Epoch // of the entry at last
	last     chunk.LSN
	commit   chunk.LSN
	tokens   map[chunk.VolumeID]chunk.Token
	changed  map[chunk.VolumeID]struct{} // tokens that the database lacks
	replaced bool                        // the database has tokens that are gone

	whole   chunk.Epoch // see Whole
	trusted chunk.LSN   // what no later operation has changed, here or elsewhere, is too

	// tail is where the entries above commit are, in order. Invariant: the
	// journal keeps their segments.
	tail []keptEntry
	room []keptEntry // empty: where tail was when it was last moved
}

type keptEntry struct {
	epoch chunk.Epoch
	lsn   chunk.LSN
	at    journal.Position
	slots []slots.ID // that have its data
}

func newHistories() *histories {
	return &histories{byID: make(map[chunk.CopysetID]*history)}
}

// of returns the history of a copyset. mu must be held.
func (hs *histories) of(id chunk.CopysetID) *history {
	h := hs.byID[id]
	if h == nil {
		h = &history{tokens: make(map[chunk.VolumeID]chunk.Token), changed: make(map[chunk.VolumeID]struct{})}
		hs.byID[id] = h
	}
	return h
}

// record takes in what a journal record says about its copyset.
func (hs *histories) record(r *journal.Record) {
	if r.Kind == journal.KindMark {
		return
	}
	hs.mu.Lock()
	defer hs.mu.Unlock()
	h := hs.of(r.Copyset)
	switch {
	case r.Kind == journal.KindPromise:
		if r.Epoch.RestoredSince(h.promised) {
			h.trusted = 0
		}
		h.promised = max(h.promised, r.Epoch)
	case r.Kind == journal.KindReset:
		h.leave()
		h.epoch, h.last, h.commit = r.Epoch, r.LSN, r.LSN
		for volume, token := range r.Tokens {
			h.take(volume, token)
		}
	case r.Kind == journal.KindTrust:
		h.whole = max(h.whole, r.Epoch, 1) // an earlier version has not noted the epoch
	case r.Kind == journal.KindDrop:
		h.leave()
		h.epoch, h.last, h.commit, h.trusted = 0, 0, 0, 0
	case r.Kind == journal.KindEntry && !r.Kept():
		h.epoch, h.last = r.Epoch, r.LSN
		h.take(r.Op.Ref.Volume, r.Op.Token)
	}
	h.retain(r)
	h.committed(r.Commit)
}

// retained takes in a record of before the state that a checkpoint saved:
// only the tail is not in there. When all are, trim must follow.
func (hs *histories) retained(r *journal.Record) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	if r.Kind == journal.KindEntry || r.Kind == journal.KindReset || r.Kind == journal.KindDrop {
		hs.of(r.Copyset).retain(r)
	}
}

// trim drops what is committed from the tails.
func (hs *histories) trim() {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	for _, h := range hs.byID {
		h.committed(h.commit)
	}
}

// retain brings the tail up to date with a record.
func (h *history) retain(r *journal.Record) {
	switch {
	case r.Kind == journal.KindReset, r.Kind == journal.KindDrop:
		h.tail = nil
	case r.Kind != journal.KindEntry:
	case !r.Kept():
		i, _ := h.search(r.LSN)
		h.tail = h.tail[:i]
		h.makeRoom()
		h.tail = append(h.tail, keptEntry{r.Epoch, r.LSN, r.At, r.Slots})
	default:
		// The copy may be of an entry that a reset has made void since.
		i, found := h.search(r.LSN)
		if !found && r.LSN <= h.last {
			h.tail = slices.Insert(h.tail, i, keptEntry{r.Epoch, r.LSN, r.At, r.Slots})
		} else if found && h.tail[i].epoch == r.Epoch {
			h.tail[i].at = r.At
		}
	}
}

// makeRoom makes room for another entry in the tail. What was let go of at its front is used again.
func (h *history) makeRoom() {
	if len(h.tail) < cap(h.tail) {
		return
	}
	if cap(h.room) <= 2*len(h.tail) {
		h.room = make([]keptEntry, 0, 4*len(h.tail)+16)
	}
	h.tail = append(h.room, h.tail...)
}

func (h *history) search(lsn chunk.LSN) (int, bool) {
	if n := len(h.tail); n == 0 || h.tail[n-1].lsn < lsn {
		return n, false // as nearly always
	}
	return slices.BinarySearchFunc(h.tail, lsn, func(k keptEntry, lsn chunk.LSN) int { return cmp.Compare(k.lsn, lsn) })
}

// committed raises the commit LSN and lets go of the tail up to there.
func (h *history) committed(lsn chunk.LSN) {
	h.commit = max(h.commit, min(lsn, h.last))
	i, found := h.search(h.commit)
	if found {
		i++
	}
	h.tail = h.tail[i:]
}

// leave ends the history as it was. What was committed of it remains true of
// the content, unless that was being brought up to date.
func (h *history) leave() {
	if h.whole != 0 {
		h.whole, h.trusted = 0, h.commit
	}
	h.tokens, h.replaced = make(map[chunk.VolumeID]chunk.Token), true
	clear(h.changed)
}

// end returns where the history of a copyset ends.
func (hs *histories) end(id chunk.CopysetID) chunk.LSN {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	return hs.of(id).last
}

func (h *history) take(volume chunk.VolumeID, token chunk.Token) {
	if token.Compare(h.tokens[volume]) > 0 {
		h.tokens[volume] = token
		h.changed[volume] = struct{}{}
	}
}

// oldest returns the place of the oldest entry that is kept, or end if that
// comes before.
func (hs *histories) oldest(end journal.Position) journal.Position {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	for _, h := range hs.byID {
		for _, k := range h.tail {
			if k.at.Before(end) {
				end = k.at
			}
		}
	}
	return end
}

// sent returns the slots from which entries may have to be sent again. mu must be held.
func (hs *histories) sent() map[slots.ID]struct{} {
	sent := make(map[slots.ID]struct{})
	for _, h := range hs.byID {
		for _, k := range h.tail {
			for _, id := range k.slots {
				sent[id] = struct{}{}
			}
		}
	}
	return sent
}

// before returns the places, in order, of the kept entries that lie before
// segment.
func (hs *histories) before(segment uint64) []journal.Position {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	var places []journal.Position
	for _, h := range hs.byID {
		for _, k := range h.tail {
			if k.at.Segment < segment {
				places = append(places, k.at)
			}
		}
	}
	slices.SortFunc(places, func(a, b journal.Position) int {
		return cmp.Or(cmp.Compare(a.Segment, b.Segment), cmp.Compare(a.Off, b.Off))
	})
	return places
}
