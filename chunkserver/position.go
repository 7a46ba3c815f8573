package chunkserver

import (
	"maps"
	"slices"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/ancestry"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// A chunkserver reports how far each replica is durable, when it registers and in its heartbeats.
// The leader records that, and so recognizes an older copy of the directory.

// standing is the part of a core's state that the leader is told. It has its own lock, because the
// copyset's lock is held while the disk hangs.
type standing struct {
	mu         sync.Mutex
	position   wire.Position
	promised   chunk.Epoch
	empty      bool
	gap        bool
	attachment uint64
	tombstones []chunk.Tombstone
	resumption ancestry.Resumption
}

// update copies the state of a core. The copyset's lock must be held.
func (s *standing) update(core *replica.Core) {
	last, _ := core.End()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.position, s.promised, s.empty, s.attachment = wire.PositionOf(core), core.Promised(), last == 0, core.Attachment()
	s.gap, s.tombstones, s.resumption = core.Gap() != 0, core.Tombstones(), core.Resumption()
}

// past returns the replica's record for a registration, and its largest attachment ID.
func (s *standing) past() (wire.PastCopyset, uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return wire.PastCopyset{ID: s.position.Copyset, Promised: s.promised, Empty: s.empty, End: s.position.End, Gap: s.gap, Resumption: s.resumption}, s.attachment
}

func (s *standing) current() wire.Position {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.position
}

// summarize summarizes the store's copysets for registration. Like reports, it takes no copyset's
// lock.
func (s *Server) summarize() *wire.Past {
	past := &wire.Past{Copysets: new([]wire.PastCopyset), Tombstones: new(s.tombstones()), LostJournal: s.store.LossIncomplete()}
	unscrubbed := s.store.Unscrubbed()
	add := func(c wire.PastCopyset, attachment uint64) {
		c.Unscrubbed = slices.Contains(unscrubbed, c.ID)
		*past.Copysets = append(*past.Copysets, c)
		if !c.Empty {
			past.Copies++
		}
		past.Promised, past.Attachment = max(past.Promised, c.Promised), max(past.Attachment, attachment)
	}
	s.mu.Lock()
	for _, state := range s.found { // set only before joining
		add(wire.PastOf(state), state.Attachment())
	}
	s.mu.Unlock()
	for _, c := range s.all() {
		add(c.standing.past())
	}
	return past
}

// tombstones returns the distinct tombstones of all replicas.
func (s *Server) tombstones() []chunk.Tombstone {
	distinct := make(map[chunk.Tombstone]bool)
	add := func(found []chunk.Tombstone) {
		for _, t := range found {
			distinct[t] = true
		}
	}
	s.mu.Lock()
	for _, state := range s.found {
		add(chunk.Tombstones(state.Tokens))
	}
	s.mu.Unlock()
	for _, c := range s.all() {
		c.standing.mu.Lock()
		add(c.standing.tombstones)
		c.standing.mu.Unlock()
	}
	return slices.Collect(maps.Keys(distinct))
}

// positions returns the positions of the in-sync replicas that differ from those in sent, and adds
// them to it.
func (s *Server) positions(sent map[chunk.CopysetID]wire.Position) (changed []wire.Position) {
	for _, c := range s.all() {
		if p := c.standing.current(); p.Epoch != 0 && p.End.LSN != 0 && p != sent[c.id] {
			sent[c.id] = p
			changed = append(changed, p)
		}
	}
	return changed
}
