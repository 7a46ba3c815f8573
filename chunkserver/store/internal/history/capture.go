package history

import (
	"maps"
	"math"

	"github.com/localsnap/localsnap/chunkserver/ancestry"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// Saved is the form in which a checkpoint stores a history.
type Saved struct {
	Promised, Epoch chunk.Epoch
	Last, Commit    chunk.LSN
	Whole           chunk.Epoch
	Trusted         chunk.LSN
	Replaced        bool                           // the previously saved tokens must be deleted
	Tokens          map[chunk.VolumeID]chunk.Token // in a Capture, only the changed ones; a deleted one is zero
}

// A Capture is the state of all histories at one moment.
type Capture struct {
	Copysets map[chunk.CopysetID]Saved
	Count    int                   // copysets and tokens, including unchanged ones
	Tails    []journal.Position    // of all uncommitted entries, sorted
	Pinned   map[slots.ID]struct{} // the slots that hold the data of those entries
}

// FirstSegment returns the oldest segment that the journal must retain for a checkpoint at a position.
func (c Capture) FirstSegment(applied journal.Position) uint64 {
	if len(c.Tails) == 0 {
		return applied.Segment
	}
	return min(applied.Segment, c.Tails[0].Segment)
}

// Capture returns the state for a checkpoint. The caller must save it, because the next Capture omits the tokens that
// have not changed since this one.
func (t *Table) Capture() Capture {
	t.mu.Lock()
	defer t.mu.Unlock()
	c := Capture{
		Copysets: make(map[chunk.CopysetID]Saved, len(t.byID)),
		Tails:    t.beforeLocked(math.MaxUint64),
		Pinned:   make(map[slots.ID]struct{}),
	}
	for id, h := range t.byID {
		c.Copysets[id] = h.capture()
		c.Count += 1 + len(h.tokens)
		if h.presumed != 0 { // it is saved as a token
			c.Count++
		}
		for _, k := range h.tail {
			for _, slot := range k.Slots {
				c.Pinned[slot] = struct{}{}
			}
		}
	}
	return c
}

// capture returns the saved form of the history, and marks its tokens as saved.
func (h *history) capture() Saved {
	saved := Saved{
		Promised: h.promised, Epoch: h.epoch, Last: h.last, Commit: h.commit, Whole: h.whole, Trusted: h.trusted,
		Replaced: h.replaced, Tokens: make(map[chunk.VolumeID]chunk.Token, len(h.changed)),
	}
	for volume := range h.changed {
		saved.Tokens[volume] = h.tokens[volume]
	}
	if h.presumed != 0 {
		saved.Tokens[ancestry.PresumedVolume] = chunk.Token{Seq: chunk.Seq(h.presumed)}
	}

	h.changed = make(map[chunk.VolumeID]struct{}) // a cleared map would keep its memory
	h.replaced = false
	return saved
}

// Restore loads the histories of a checkpoint. [Table.Retain] then rebuilds their tails.
func (t *Table) Restore(saved map[chunk.CopysetID]Saved) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, c := range saved {
		h := t.of(id)
		h.promised, h.epoch, h.last, h.commit = c.Promised, c.Epoch, c.Last, c.Commit
		h.whole, h.trusted = c.Whole, c.Trusted
		maps.Copy(h.tokens, c.Tokens)
		delete(h.tokens, ancestry.PresumedVolume)
		h.presumed = chunk.LSN(c.Tokens[ancestry.PresumedVolume].Seq)
		if h.whole != 0 { // version 0.7.0 has completed the resync, and has left the token
			h.endDistrust()
		}
	}
}
