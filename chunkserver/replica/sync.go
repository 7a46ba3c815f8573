package replica

import (
	"maps"
	"math"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// maxBehind is the number of entries by which a syncing member may lag before operations wait for
// it. Commits do not wait for it, so this bounds the memory of entries in flight.
const maxBehind = 64

// A hold blocks changes to a range while it is read for a peer.
type hold struct {
	Hold
	ready   bool      // the peer has no pending purge of the chunk
	until   chunk.LSN // must be durable before the range is read; set when ripe
	granted bool
}

// purged is a purge that was sent to a peer.
type purged struct {
	ref chunk.Ref
	lsn chunk.LSN
}

// canSend reports whether op can be sent to the peer now. The effect of a flatten or purge depends on
// the existing content, which is arbitrary during a resync. A purge is safe because the peer compares
// the chunk again. A peer that is not streaming will join after op.
func (p *peer) canSend(op *chunk.Op) bool {
	if !p.syncing || p.current || !p.streaming && !p.needed {
		return true
	}
	return op.Kind != chunk.OpFlatten
}

// canSend reports whether op can be sent to all peers now.
func (l *primary) canSend(op *chunk.Op) bool {
	for i := range l.peers {
		if !l.peers[i].canSend(op) {
			return false
		}
	}
	return true
}

// recordPurge records a purge sent to a syncing peer.
func (p *peer) recordPurge(e *chunk.Entry) {
	if p.syncing && e.Op.Kind == chunk.OpPurge {
		p.purges = append(p.purges, purged{e.Op.Ref, e.LSN})
	}
}

// executed forgets the purges up to lsn, and reports whether there were any.
func (p *peer) executed(lsn chunk.LSN) bool {
	n := len(p.purges)
	p.purges = slices.DeleteFunc(p.purges, func(g purged) bool { return g.lsn <= lsn })
	return len(p.purges) < n
}

// mustWait reports whether op must be deferred: it conflicts with a hold or a deferred operation,
// or a syncing member has to catch up first.
func (c *Core) mustWait(op *chunk.Op) bool {
	if c.behind() {
		return true
	}
	if !changes(op) {
		return false
	}
	for i := range c.primary.holds {
		if h := &c.primary.holds[i]; h.ready && h.covers(op.Ref) && (op.Kind == chunk.OpPurge || overlap(op.Off, op.Len, h.Off, h.Len)) {
			return true
		}
	}
	for i := range c.primary.deferred {
		if d := &c.primary.deferred[i].Op; changes(d) && op.Ref == d.Ref &&
			(op.Kind == chunk.OpPurge || d.Kind == chunk.OpPurge || overlap(op.Off, op.Len, d.Off, d.Len)) {
			return true
		}
	}
	return false
}

// changes reports whether op can conflict with a hold. A purge affects the whole chunk, and a write
// or zero affects its range.
func changes(op *chunk.Op) bool {
	return op.Kind == chunk.OpWrite || op.Kind == chunk.OpZero || op.Kind == chunk.OpPurge
}

func overlap(off1, len1, off2, len2 uint32) bool { return off1 < off2+len2 && off2 < off1+len1 }

// behind reports whether a syncing member has too many entries in flight.
func (c *Core) behind() bool {
	for i := range c.primary.peers {
		p := &c.primary.peers[i]
		if p.syncing && p.streaming && c.tail.last() >= max(p.acked, p.joined)+maxBehind {
			return true
		}
	}
	return false
}

// resume resubmits the deferred operations.
func (c *Core) resume() {
	if len(c.primary.deferred) == 0 || c.behind() {
		return
	}
	deferred := c.primary.deferred
	c.primary.deferred = nil
	for i := range deferred {
		c.submit(deferred[i])
		deferred[i].Op.Unpin()
	}
}

// reset puts a syncing peer on the stream, so that it receives every later entry. It pulls the
// effects of earlier entries instead of receiving them, and so executes nothing that depends on
// data it is missing.
func (c *Core) reset(p *peer) {
	p.joined, p.acked, p.idle = c.tail.last(), 0, 0
	p.purges = nil
	p.trusted, p.streaming, p.sentCommit = true, true, c.commit
	volumes := slices.Sorted(maps.Keys(c.tokens))
	for some := range slices.Chunk(volumes, maxTokens) {
		tokens := make(map[chunk.VolumeID]chunk.Token, len(some))
		for _, v := range some {
			tokens[v] = c.tokens[v]
		}
		c.send(p.id, Message{Kind: Tokens, Round: p.round, Tokens: tokens})
	}
	c.send(p.id, Message{Kind: Reset, Round: p.round, LSN: p.joined, LastEpoch: c.lastEpoch})
}

// restream ends the streams of the peers that cannot execute op. They rejoin after it and pull its
// effects.
func (c *Core) restream(op *chunk.Op) {
	for i := range c.primary.peers {
		if p := &c.primary.peers[i]; !p.canSend(op) {
			c.probe(p)
		}
	}
}

// abortStream ends the stream of a syncing peer that has stalled.
func (c *Core) abortStream(p *peer) {
	c.leaveStream(p)
	p.streaming, p.aborted = false, true
}

// leaveStream clears the state that depends on a peer's stream.
func (c *Core) leaveStream(p *peer) {
	p.purges = nil
	c.answerHolds()
	c.mayRelease(p)
}

// mayRelease stops requiring a syncing peer whose stream has ended. That peer starts over on its
// next stream, so its acknowledgments no longer describe its content.
//
// A synced peer is the exception. The metadata leader may already know that it is synced, so only a
// new configuration can release it. Until then it continues its history like an in-sync member.
func (c *Core) mayRelease(p *peer) {
	if p.syncing && p.needed && !c.synced(p) {
		p.needed = false
		c.advance()
	}
}

// synced reports whether a syncing peer has every acknowledged entry. That stays true for the rest of
// the epoch, because nothing is acknowledged without a needed peer.
func (c *Core) synced(p *peer) bool { return p.needed && c.primary.agreed >= p.joined }

func (c *Core) hold(e Hold) {
	if _, err := c.onStream(e.Epoch, e.Chunkserver, e.Round); err != nil {
		c.refuse(e.Ticket, err)
		return
	}
	c.primary.holds = append(c.primary.holds, hold{Hold: e})
	c.answerHolds()
}

// answerHolds grants each hold once all earlier entries are durable. The peer must first execute
// any pending purge of the chunk. Otherwise its blocks could compare equal to the primary's and
// then be purged.
func (c *Core) answerHolds() {
	for i := range c.primary.holds {
		h := &c.primary.holds[i]
		if !h.ready && !slices.ContainsFunc(c.primary.peer(h.Chunkserver).purges, func(g purged) bool { return g.ref == h.Ref }) {
			h.ready, h.until = true, c.tail.last()
		}
		if h.ready && !h.granted && h.until <= c.durable {
			h.granted = true
			c.reply(Reply{Ticket: h.Ticket})
		}
	}
}

// onStream returns the syncing peer id if it is streaming in the given epoch and round.
func (c *Core) onStream(epoch chunk.Epoch, id chunk.ChunkserverID, round uint64) (*peer, error) {
	if err := c.Check(epoch); err != nil {
		return nil, err
	}
	p := c.primary.peer(id)
	if p == nil || !p.syncing || !p.streaming || p.round != round {
		return nil, chunk.ErrNotReady
	}
	return p, nil
}

// release ends a hold, and sends m if it has any copy.
func (c *Core) release(e Release) {
	if c.primary == nil {
		return
	}
	i := slices.IndexFunc(c.primary.holds, func(h hold) bool { return h.Ticket == e.Ticket })
	if i < 0 {
		return // the hold ended with its epoch
	}
	h := c.primary.holds[i]
	c.primary.holds = slices.Delete(c.primary.holds, i, i+1)
	if p, err := c.onStream(h.Epoch, h.Chunkserver, h.Round); err == nil && len(e.Copies) > 0 {
		c.send(p.id, Message{Kind: Copies, Round: h.Round, LSN: c.tail.last(), Copies: e.Copies})
	}
	c.resume()
}

// milestone is a no-op: no volume has that ID. Copies have no LSNs, so without an entry after them
// a member whose disk lost the copies could have the same history as the others. An [Omit] orders it too.
var milestone = chunk.Op{Kind: chunk.OpFence, Ref: chunk.Ref{Volume: math.MaxUint64}}

func (c *Core) need(e Need) {
	p, err := c.onStream(e.Epoch, e.Chunkserver, e.Round)
	if err != nil {
		c.refuse(e.Ticket, err)
		return
	}
	if !p.needed {
		c.require(p)
	}
	c.reply(Reply{Ticket: e.Ticket})
	c.advance()
}

// require makes acknowledgments wait for a syncing peer from now on, and orders its milestone.
func (c *Core) require(p *peer) {
	c.orderOwn(milestone)
	p.needed, p.joined = true, c.tail.last()
}

// Report is a primary's assessment of the members, for the metadata leader.
type Report struct {
	Synced   []chunk.ChunkserverID // syncing members that the next configuration may mark in sync
	Lagging  []chunk.ChunkserverID // members that stall operations
	Suspects []chunk.ChunkserverID // members that contradict their own acknowledgments
	Corrupt  []chunk.ChunkserverID // the suspects whose own stores have found the corruption
	Diverged []chunk.ChunkserverID // current members that cannot catch up without a resync

	Backlogged bool // purges wait, because current members keep too many entries uncommitted
}

// Report returns the primary's report. It is empty on other members.
func (c *Core) Report() (r Report) {
	if c.primary == nil {
		return r
	}
	if c.primary.missingEntry {
		r.Suspects = append(r.Suspects, c.self)
		return r
	}
	if c.primary.corrupt {
		r.Suspects, r.Corrupt = []chunk.ChunkserverID{c.self}, []chunk.ChunkserverID{c.self}
		return r
	}
	if c.primary.idle >= maxIdle {
		r.Lagging = append(r.Lagging, c.self)
	}
	r.Backlogged = c.backlogged(chunk.OpPurge)
	for i := range c.primary.peers {
		switch p := &c.primary.peers[i]; {
		case p.suspect:
			r.Suspects = append(r.Suspects, p.id)
			if p.corrupt {
				r.Corrupt = append(r.Corrupt, p.id)
			}
		case p.diverged:
			r.Diverged = append(r.Diverged, p.id)
		case p.idle >= maxIdle:
			r.Lagging = append(r.Lagging, p.id)
		case p.syncing && p.streaming && c.synced(p):
			r.Synced = append(r.Synced, p.id)
		}
	}
	return r
}
