// Package history tracks where each of a store's replicas stands in the history of its copyset: its promise, its last
// entry, its commit point, its tokens, and how far its data can be trusted. It derives that from journal records, and
// does no I/O.
//
// # Invariants
//
//   - A promised epoch never decreases, even if the replica is dropped.
//   - The commit point never passes the last entry.
//   - The tail locates the entries after the commit point. A [Capture] has the tails and the commit points of one
//     moment, so the journal can retain every entry that a checkpoint considers uncommitted.
//   - The trusted LSN does not advance during a resync, or while the replica has a gap.
//   - Distrust follows from the record of a reset, so no crash separates the two. It lasts until the replica is whole.
package history

import (
	"cmp"
	"maps"
	"slices"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/ancestry"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
)

// A Table holds each copyset's history as of the last applied record. It is safe for concurrent use.
type Table struct {
	mu   sync.Mutex
	byID map[chunk.CopysetID]*history
}

// New returns a table in which every history is empty.
func New() *Table {
	return &Table{byID: make(map[chunk.CopysetID]*history)}
}

// of returns the history of a copyset. mu must be held.
func (t *Table) of(id chunk.CopysetID) *history {
	h := t.byID[id]
	if h == nil {
		h = &history{tokens: make(map[chunk.VolumeID]chunk.Token), changed: make(map[chunk.VolumeID]struct{})}
		t.byID[id] = h
	}
	return h
}

// Apply updates a copyset's history from an applied record.
func (t *Table) Apply(r *journal.Record) {
	if r.Kind == journal.KindMark {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	h := t.of(r.Copyset)
	switch {
	case r.Kind == journal.KindPromise:
		h.promise(r.Epoch)
	case r.Kind == journal.KindReset:
		h.adopt(ancestry.History{End: chunk.Position{Epoch: r.Epoch, LSN: r.LSN}, Tokens: r.Tokens})
	case r.Kind == journal.KindTrust:
		h.whole = max(h.whole, r.Epoch, 1) // older versions record no epoch
		h.endDistrust()
	case r.Kind == journal.KindDrop:
		h.adopt(ancestry.History{})
	case r.Kind == journal.KindEntry && !r.Kept():
		h.epoch, h.last = r.Epoch, r.LSN
		if r.Op != nil { // otherwise its payload is corrupt
			h.takeFrom(r.Op)
		}
	}
	h.retain(r)
	h.committed(r.Commit)
}

// Commit advances the commit point of a copyset, and drops its tail up to there.
func (t *Table) Commit(id chunk.CopysetID, lsn chunk.LSN) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.of(id).committed(lsn)
}

// Trusted returns the LSN up to which a replica's data is known to be correct. A reset can only lower it.
func (t *Table) Trusted(id chunk.CopysetID) chunk.LSN {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.of(id).trustedLSN()
}

// Trust returns how much of a replica a resync may skip.
func (t *Table) Trust(id chunk.CopysetID) ancestry.Trust {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.of(id).trust()
}

// Whole returns the last epoch in which a replica is known to have been in sync, or 0 if its data does not match its
// history.
func (t *Table) Whole(id chunk.CopysetID) chunk.Epoch {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.of(id).whole
}

// Last returns the last LSN of a copyset.
func (t *Table) Last(id chunk.CopysetID) chunk.LSN {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.of(id).last
}

// States returns the state of every copyset, without its tail, in order of ID.
func (t *Table) States() []chunk.CopysetState {
	t.mu.Lock()
	defer t.mu.Unlock()
	states := make([]chunk.CopysetState, 0, len(t.byID))
	for id, h := range t.byID {
		states = append(states, chunk.CopysetState{
			Copyset: id, Promised: h.promised, LastEpoch: h.epoch, Last: h.last, Commit: h.commit,
			Tokens: maps.Clone(h.tokens),
		})
	}
	slices.SortFunc(states, func(a, b chunk.CopysetState) int { return cmp.Compare(a.Copyset, b.Copyset) })
	return states
}
