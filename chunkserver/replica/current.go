package replica

import (
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// This file has the rules for a configuration with current members: those that are not in sync, but
// still have every acknowledged write. See "Current members" in the package comment.

// maxBacklog bounds the uncommitted entries of a primary that has current members. Purges may use
// half of it, so that they leave room for fences.
const maxBacklog = 2048

// reissueFences orders the configuration's fences that the history lacks. The primary of such a
// configuration is its only in-sync member, so it has no entries to inherit first.
func (c *Core) reissueFences() {
	for _, f := range c.config.Fences {
		if f.Token.Compare(c.tokens[f.Volume]) > 0 {
			c.orderOwn(chunk.Op{Kind: chunk.OpFence, Ref: chunk.Ref{Volume: f.Volume}, Token: f.Token})
		}
	}
}

// backlogged reports whether an operation must wait because too many entries are uncommitted.
func (c *Core) backlogged(kind chunk.OpKind) bool {
	limit := chunk.LSN(maxBacklog)
	if kind != chunk.OpFence {
		limit /= 2
	}
	return c.primary.provisional && c.tail.last()-c.commit >= limit
}

// acknowledgeTo acknowledges the operations up to lsn without committing them.
func (c *Core) acknowledgeTo(lsn chunk.LSN) {
	for at := max(c.primary.agreed+1, c.tail.first); at <= lsn; at++ {
		if s := c.tail.at(at); s.awaited {
			c.reply(Reply{Ticket: s.ticket})
			s.awaited = false
		}
	}
}

// undecided reports whether a read could have another result if the copyset continued from a current
// member. That member may lack an uncommitted write. It may also have writes that the primary never
// received. Those are harmless while their writer may still repeat them, but not after its fence.
func (c *Core) undecided(e *Read) bool {
	if c.tail.changes(e.Ref, e.Off, e.Len) != 0 || c.tail.fences(e.Ref.Volume) {
		return true
	}
	for v := e.View; v != nil; v = v.Parent() {
		if v.Volume() != e.Ref.Volume && c.tail.fences(v.Volume()) {
			return true
		}
	}
	return false
}

// configFor returns the configuration for a peer's probe. A member needs to know only whether it is
// current itself, so the marks of the other members are omitted.
func (c *Core) configFor(id chunk.ChunkserverID) *chunk.Copyset {
	config := c.config
	config.Fences = nil
	if c.primary.provisional {
		config.Members = slices.Clone(config.Members)
		for i := range config.Members {
			m := &config.Members[i]
			m.Current = m.Current && m.Chunkserver == id
		}
	}
	return &config
}

// catchingUp reports whether this is a current member that is returning to the in-sync set.
func (c *Core) catchingUp() bool {
	return c.memberState == chunk.Syncing && c.config.Member(c.self).Current
}

// inheritFrom appends an entry that a current peer has and the primary is missing. The peer offers
// entries only if the primary's history is a prefix of its own. That stops being true when the
// primary orders an entry, or inherits one from another peer.
func (c *Core) inheritFrom(from *peer, e *chunk.Entry) {
	if from.shared != c.tail.last() || e.LSN != c.tail.next {
		return
	}
	for i := range c.primary.peers {
		// Restart the stream of each resyncing peer. An inherited entry cannot be delayed until the peer's hold
		// ends, so the peer could overwrite its effect with a copy that was read earlier.
		if p := &c.primary.peers[i]; p.streaming && !p.current {
			c.probe(p)
		}
	}
	c.order(slot{entry: *e})
	from.shared, c.primary.start = e.LSN, e.LSN
}

// catchUp handles the Status of a current peer. If its history is a prefix of the primary's, the peer gets
// the missing entries. It has no chunks to pull, so acknowledgments wait for it from then on.
func (c *Core) catchUp(p *peer, m *Message) {
	if c.lacksCommitted(m) {
		c.primary.missingEntry = true
		c.effects.Suspects = append(c.effects.Suspects, c.self)
		return
	}
	p.suspect = m.Last < c.commit
	if !p.suspect && c.cannotSupply(m.Last) {
		c.disqualifySelf()
		return
	}
	p.diverged = !p.suspect && !c.extends(m.Last, m.LastEpoch)
	if p.suspect {
		c.effects.Suspects = append(c.effects.Suspects, p.id)
	}
	if p.suspect || p.diverged {
		return
	}
	p.trusted, p.streaming, p.idle = true, true, 0
	for lsn := m.Last + 1; lsn < c.tail.next; lsn++ {
		c.sendEntry(p, c.tail.at(lsn).entry)
	}
	c.require(p)
}

// lacksCommitted reports whether a peer's Status shows that the primary has lost a committed entry. The
// primary may have ordered a different entry at that LSN since then, in an epoch that the peer has missed.
func (c *Core) lacksCommitted(m *Message) bool {
	if m.Committed > c.tail.last() {
		return true
	}
	return m.Committed > c.commit && c.tail.at(m.Committed).entry.Epoch > m.LastEpoch
}
