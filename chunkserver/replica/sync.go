package replica

import (
	"maps"
	"math"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// maxBehind is the number of entries by which a member that is syncing may be
// behind before operations wait for it: it is not waited for otherwise, and
// what is on its way to it takes memory.
const maxBehind = 64

// A hold keeps a range as it is while it is read for a peer.
type hold struct {
	Hold
	ripe    bool      // what the peer has told of the range is not about to be purged
	until   chunk.LSN // to be durable before the range is read; set when ripe
	granted bool
}

// A purged chunk is one that a peer is to purge.
type purged struct {
	ref chunk.Ref
	lsn chunk.LSN
}

// bears reports whether a peer can be sent an operation now. What flattening and purging
// do depends on what is there, which on a stream may be anything. A peer that compares
// the chunk again bears a purge. One that is not on a stream gets on one behind it.
func (p *peer) bears(op *chunk.Op) bool {
	switch {
	case !p.syncing, !p.streaming && !p.needed:
		return true
	case op.Kind == chunk.OpPurge:
		return p.rechecks
	}
	return op.Kind != chunk.OpFlatten
}

// bears reports whether all peers can be sent an operation now.
func (l *primary) bears(op *chunk.Op) bool {
	for i := range l.peers {
		if !l.peers[i].bears(op) {
			return false
		}
	}
	return true
}

// noted remembers that a peer is to purge a chunk.
func (p *peer) noted(e *chunk.Entry) {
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

// mustWait reports whether an operation can't be ordered yet: a hold keeps what
// it writes to as it is, or it overlaps with one that waits, or a member that
// is syncing is to catch up first.
func (c *Core) mustWait(op *chunk.Op) bool {
	if c.behind() {
		return true
	}
	if !changes(op) {
		return false
	}
	for i := range c.primary.holds {
		if h := &c.primary.holds[i]; h.ripe && op.Ref == h.Ref && (op.Kind == chunk.OpPurge || overlap(op.Off, op.Len, h.Off, h.Len)) {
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

// changes reports whether an operation changes something that may be held: a purge the
// whole chunk, others their range.
func changes(op *chunk.Op) bool {
	return op.Kind == chunk.OpWrite || op.Kind == chunk.OpZero || op.Kind == chunk.OpPurge
}

func overlap(off1, len1, off2, len2 uint32) bool { return off1 < off2+len2 && off2 < off1+len1 }

// behind reports whether a member that is syncing has too much on its way.
func (c *Core) behind() bool {
	for i := range c.primary.peers {
		p := &c.primary.peers[i]
		if p.syncing && p.streaming && c.tail.last() >= max(p.acked, p.joined)+maxBehind {
			return true
		}
	}
	return false
}

// resume submits again what has waited.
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

// reset puts a peer that is syncing on the stream: it is sent every entry from
// now on. What it has missed up to here it pulls; none of it is sent, so that
// it executes nothing that depends on what it lacks.
func (c *Core) reset(p *peer) {
	p.joined, p.acked, p.idle = c.tail.last(), 0, 0
	p.purges = nil
	p.trusted, p.streaming, p.told = true, true, c.commit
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

// restream ends the streams of all peers that don't bear the next operation. They get on
// others behind it, and pull its effects.
func (c *Core) restream(op *chunk.Op) {
	for i := range c.primary.peers {
		if p := &c.primary.peers[i]; !p.bears(op) {
			c.probe(p)
		}
	}
}

// giveUp ends the stream of a peer that is syncing and does not keep up.
func (c *Core) giveUp(p *peer) {
	c.leaveStream(p)
	p.streaming, p.gaveUp = false, true
}

// leaveStream lets go of what depends on a stream that ends.
func (c *Core) leaveStream(p *peer) {
	p.purges = nil
	c.answerHolds()
	c.mayRelease(p)
}

// mayRelease ends the need for a peer that is syncing, whose stream ends,
// unless it is synced: as the metadata leader may have been told, only a
// configuration can release it then. Until then it goes on with the history
// that it has, like a member in sync. Any other begins anew on its next stream,
// and so what it has acknowledged is no longer what it has.
func (c *Core) mayRelease(p *peer) {
	if p.syncing && p.needed && !c.synced(p) {
		p.needed = false
		c.advance()
	}
}

// synced reports whether a peer that is syncing has all that is committed, and
// will have all that ever is. It stays so until the epoch ends: what is needed
// acknowledges before anything is committed.
func (c *Core) synced(p *peer) bool { return p.needed && c.commit >= p.joined }

func (c *Core) hold(e Hold) {
	if _, err := c.onStream(e.Epoch, e.Chunkserver, e.Round); err != nil {
		c.refuse(e.Ticket, err)
		return
	}
	c.primary.holds = append(c.primary.holds, hold{Hold: e})
	c.answerHolds()
}

// answerHolds grants the holds for which all is durable that was ordered before. A purge
// that the peer has yet to execute comes first: what it says that it has would be taken for
// equal to what is here behind the purge, and then be purged.
func (c *Core) answerHolds() {
	for i := range c.primary.holds {
		h := &c.primary.holds[i]
		if !h.ripe && !slices.ContainsFunc(c.primary.peer(h.Chunkserver).purges, func(g purged) bool { return g.ref == h.Ref }) {
			h.ripe, h.until = true, c.tail.last()
		}
		if h.ripe && !h.granted && h.until <= c.durable {
			h.granted = true
			c.reply(Reply{Ticket: h.Ticket})
		}
	}
}

// onStream returns the peer that is syncing on the stream of a round.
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

func (c *Core) release(e Release) {
	if c.primary == nil {
		return
	}
	i := slices.IndexFunc(c.primary.holds, func(h hold) bool { return h.Ticket == e.Ticket })
	if i < 0 {
		return // it ended with its epoch
	}
	h := c.primary.holds[i]
	c.primary.holds = slices.Delete(c.primary.holds, i, i+1)
	if p, err := c.onStream(h.Epoch, h.Chunkserver, h.Round); err == nil && e.Copy != nil {
		c.send(p.id, Message{Kind: Copy, Round: h.Round, LSN: c.tail.last(), Copy: e.Copy})
	}
	c.resume()
}

// milestone changes nothing, as no volume has that id. Copies have no LSNs: without an entry behind
// them, the history of a member whose disk has forgotten them could end like everybody's.
var milestone = chunk.Op{Kind: chunk.OpFence, Ref: chunk.Ref{Volume: math.MaxUint64}}

func (c *Core) need(e Need) {
	p, err := c.onStream(e.Epoch, e.Chunkserver, e.Round)
	if err != nil {
		c.refuse(e.Ticket, err)
		return
	}
	if !p.needed {
		p.needed, p.joined = true, c.tail.next
		c.order(slot{entry: chunk.Entry{Copyset: c.config.ID, Epoch: c.config.Epoch, LSN: c.tail.next, Commit: c.commit, Op: milestone}})
	}
	c.reply(Reply{Ticket: e.Ticket})
	c.advance()
}

// Report is what the metadata leader should know of the members.
type Report struct {
	Synced   []chunk.ChunkserverID // are syncing, and may be in sync from the next configuration on
	Lagging  []chunk.ChunkserverID // keep others waiting
	Suspects []chunk.ChunkserverID // contradict themselves, and can't be what they were
}

// Report tells what a primary knows; nothing elsewhere.
func (c *Core) Report() (r Report) {
	if c.primary == nil {
		return r
	}
	if c.primary.unfit {
		r.Suspects = append(r.Suspects, c.self)
		return r
	}
	if c.primary.idle >= maxIdle {
		r.Lagging = append(r.Lagging, c.self)
	}
	for i := range c.primary.peers {
		switch p := &c.primary.peers[i]; {
		case p.suspect:
			r.Suspects = append(r.Suspects, p.id)
		case p.idle >= maxIdle:
			r.Lagging = append(r.Lagging, p.id)
		case p.syncing && p.streaming && c.synced(p):
			r.Synced = append(r.Synced, p.id)
		}
	}
	return r
}
