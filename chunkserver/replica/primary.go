package replica

import "github.com/localsnap/localsnap/chunkserver/chunk"

// minInSync is how many members must be in sync for data to be accepted: what is written to
// the last copy would be lost with it. A copyset of one member makes no such promise. Writers
// can be shut out, and space be freed, where one is in sync: else what fills the disks of the
// others, so that they can't come back, could not be deleted.
const minInSync = 2

// maxIdle is the number of ticks for which a member may keep operations waiting,
// without any progress, before it lags. The shell notices sooner that a member
// does not answer at all.
const maxIdle = 12

// primary is what a primary knows. It begins and ends with one epoch.
type primary struct {
	peers    []peer    // the other members that are in sync or syncing
	start    chunk.LSN // where the history of earlier epochs ends, as far as it is known
	active   bool      // all of that is here, and durable at all in-sync members
	unfit    bool      // something that was committed is missing here
	writable bool      // enough members are in sync
	idle     int       // ticks since more became durable here, while it is waited for
	reads    []waiting // in no order
	holds    []hold    // in the order in which they were asked for
	deferred []Submit  // what has to wait before it is ordered, as mustWait says; in order
}

// A peer is another member as the primary sees it.
type peer struct {
	id    chunk.ChunkserverID
	round uint64    // of the last probe
	floor chunk.LSN // what it had for certain when the last probe was sent
	acked chunk.LSN // durable there
	told  chunk.LSN // the commit point that the last message told it

	trusted   bool // what it says of its history agrees with ours
	suspect   bool // it can't be what the configuration says
	streaming bool // it has answered the last probe, and is sent each entry since
	idle      int  // ticks since it made progress, while it is waited for

	// Of a member that is syncing.
	syncing bool
	joined  chunk.LSN // where it got on the stream, and pulls what lies before; once it is needed, its milestone
	needed  bool      // it has pulled everything: nothing is committed without it
	gaveUp  bool      // its stream was ended for want of progress; a new connection begins another

	rechecks bool     // see Message
	purges   []purged // that it was sent, and has not acknowledged
}

// counts reports whether an operation must be durable at the peer to be
// committed.
func (p *peer) counts() bool { return !p.syncing || p.needed }

// owes reports whether something is expected of the peer, when the history
// ends at last.
func (p *peer) owes(last chunk.LSN) bool {
	return p.acked < last || !p.trusted || p.syncing && !p.streaming
}

// stuck reports whether a member that is needed lags. What would have to wait for it
// is refused then: clients try again and again, and all of that would be kept until
// the member is back, or out.
func (l *primary) stuck() bool {
	for i := range l.peers {
		if p := &l.peers[i]; p.counts() && p.idle >= maxIdle {
			return true
		}
	}
	return false
}

// waiting is a request that is answered when entries up to lsn are committed, or durable.
type waiting struct {
	ticket Ticket
	lsn    chunk.LSN
}

func (l *primary) peer(id chunk.ChunkserverID) *peer {
	for i := range l.peers {
		if l.peers[i].id == id {
			return &l.peers[i]
		}
	}
	return nil
}

// becomePrimary begins an epoch as its primary.
func (c *Core) becomePrimary() {
	l := &primary{start: c.tail.last()}
	for _, m := range c.config.Members {
		if m.Chunkserver != c.self && m.State != chunk.Out {
			l.peers = append(l.peers, peer{id: m.Chunkserver, syncing: m.State == chunk.Syncing})
		}
	}
	l.writable = inSync(&c.config) >= minInSync || len(c.config.Members) == 1
	c.primary = l
	for i := range l.peers {
		c.probe(&l.peers[i])
	}
	c.advance()
}

func inSync(config *chunk.Copyset) (n int) {
	for _, m := range config.Members {
		if m.State == chunk.InSync {
			n++
		}
	}
	return n
}

// resign sends everybody away who waits for this primary.
func (c *Core) resign() {
	for lsn := c.tail.first; lsn < c.tail.next; lsn++ {
		if s := c.tail.at(lsn); s.asked {
			c.refuse(s.ticket, chunk.ErrStaleEpoch)
			s.asked = false
		}
	}
	for _, r := range c.primary.reads {
		c.refuse(r.ticket, chunk.ErrStaleEpoch)
	}
	for _, h := range c.primary.holds {
		if !h.granted {
			c.refuse(h.Ticket, chunk.ErrStaleEpoch)
		}
	}
	for _, s := range c.primary.deferred {
		c.refuse(s.Ticket, chunk.ErrStaleEpoch)
		s.Op.Unpin()
	}
	c.primary = nil
}

// Check returns why a request made under epoch can't be served, or nil.
func (c *Core) Check(epoch chunk.Epoch) error {
	switch {
	case epoch < c.promised, epoch == c.config.Epoch && c.primary == nil:
		return chunk.ErrStaleEpoch
	case epoch != c.Serving():
		return chunk.ErrNotReady
	}
	return nil
}

func (c *Core) submit(e Submit) {
	if err := c.Check(e.Epoch); err != nil {
		c.refuse(e.Ticket, err)
		return
	}
	if e.Op.Kind != chunk.OpFence && e.Op.Kind != chunk.OpPurge && !c.primary.writable || c.primary.stuck() {
		c.refuse(e.Ticket, chunk.ErrNotReady)
		return
	}
	if !c.primary.bears(&e.Op) {
		c.refuse(e.Ticket, chunk.ErrNotReady)
		return
	}
	if !e.Own && c.fenced(&e.Op) {
		c.refuse(e.Ticket, chunk.ErrFenced)
		return
	}
	if c.mustWait(&e.Op) {
		if e.Own {
			c.refuse(e.Ticket, chunk.ErrNotReady)
			return
		}
		e.Op.Pin()
		c.primary.deferred = append(c.primary.deferred, e)
		return
	}
	entry := chunk.Entry{Copyset: c.config.ID, Epoch: c.config.Epoch, LSN: c.tail.next, Commit: c.commit, Op: e.Op}
	c.order(slot{entry: entry, asked: true, ticket: e.Ticket})
}

// order puts an entry at the end of the history, here and at the others.
func (c *Core) order(s slot) {
	c.accept(s)
	for i := range c.primary.peers {
		if p := &c.primary.peers[i]; p.streaming {
			c.sendEntry(p, s.entry)
			p.noted(&s.entry)
		}
	}
}

// inherit takes in an entry of an earlier epoch that a member in sync has, and
// that is missing here.
func (c *Core) inherit(e *chunk.Entry) {
	if c.primary.active || e.LSN != c.tail.next {
		return
	}
	c.restream(&e.Op)
	c.order(slot{entry: *e})
	c.primary.start = e.LSN
}

// fenced reports whether a later writer than that of op has been ordered.
func (c *Core) fenced(op *chunk.Op) bool {
	switch op.Kind {
	case chunk.OpWrite, chunk.OpZero, chunk.OpFence:
		return op.Token.Compare(c.tokens[op.Ref.Volume]) < 0
	}
	return false
}

func (c *Core) read(e Read) {
	if err := c.Check(e.Epoch); err != nil {
		c.refuse(e.Ticket, err)
		return
	}
	if e.Token != (chunk.Token{}) && e.Token.Compare(c.tokens[e.Ref.Volume]) < 0 {
		c.refuse(e.Ticket, chunk.ErrFenced)
		return
	}
	if lsn := c.tail.changes(e.Ref, e.Off, e.Len); lsn != 0 {
		if c.primary.stuck() {
			c.refuse(e.Ticket, chunk.ErrNotReady)
			return
		}
		c.primary.reads = append(c.primary.reads, waiting{e.Ticket, lsn})
		return
	}
	c.reply(Reply{Ticket: e.Ticket})
}

// probe asks a peer what it has, over a connection that may have lost what
// was sent before.
func (c *Core) probe(p *peer) {
	p.round++
	c.leaveStream(p)
	p.floor, p.told, p.streaming, p.gaveUp = max(p.acked, c.commit), 0, false, false
	config := c.config
	c.send(p.id, Message{Kind: Probe, Round: p.round, Last: c.tail.last(), LastEpoch: c.lastEpoch, Config: &config})
}

// heard takes in what a peer says of its history.
func (c *Core) heard(p *peer, m *Message) {
	if m.Round != p.round || p.gaveUp {
		return // it will answer this round, too; or its stream was ended
	}
	if !p.streaming {
		if p.syncing && !p.needed {
			p.rechecks = m.Rechecks
			c.reset(p)
			return
		}
		switch beyond := !c.primary.active && m.Last > c.tail.last() && m.LastEpoch >= c.lastEpoch; {
		case beyond && m.Committed > c.tail.last():
			c.primary.unfit = true
			c.effects.Suspects = append(c.effects.Suspects, c.self)
			return
		case beyond:
			c.probe(p) // the entries that it had sent were lost
			return
		case m.Last < p.floor || !c.extends(m.Last, m.LastEpoch):
			p.trusted, p.suspect = false, true
			c.effects.Suspects = append(c.effects.Suspects, p.id)
			return
		}
		p.trusted, p.streaming, p.idle = true, true, 0
		// A delayed answer may be older than the commit point; what is
		// committed has been acknowledged since.
		for lsn := max(m.Last+1, c.tail.first); lsn < c.tail.next; lsn++ {
			c.sendEntry(p, c.tail.at(lsn).entry)
		}
	}
	c.acked(p, m.LSN)
}

// extends reports whether our history goes on, or ends, where one ends at
// last with an entry of epoch. What is committed agrees at all members.
func (c *Core) extends(last chunk.LSN, epoch chunk.Epoch) bool {
	switch {
	case last > c.tail.last():
		return false
	case last == c.tail.last():
		return epoch == c.lastEpoch
	case last > c.commit:
		return epoch == c.tail.at(last).entry.Epoch
	}
	return true
}

func (c *Core) sendEntry(p *peer, e chunk.Entry) {
	e.Commit, p.told = c.commit, c.commit
	c.send(p.id, Message{Kind: Append, Entry: e})
}

func (c *Core) acked(p *peer, lsn chunk.LSN) {
	if p.syncing && !p.streaming {
		return // of a stream that has ended
	}
	if lsn > p.acked {
		p.acked, p.idle = lsn, 0
	}
	if p.executed(lsn) {
		c.answerHolds()
	}
	c.advance()
	c.resume()
}

// advance commits what is durable at all in-sync members.
func (c *Core) advance() {
	l := c.primary
	lsn := c.durable
	for i := range l.peers {
		p := &l.peers[i]
		if !p.counts() {
			continue
		}
		if !p.trusted {
			return
		}
		lsn = min(lsn, p.acked)
	}
	c.commitTo(lsn)
	l.active = l.active || lsn >= l.start
	c.answerReads()
}

// answerReads answers the reads whose entries are committed.
func (c *Core) answerReads() {
	reads := c.primary.reads
	kept := reads[:0]
	for _, r := range reads {
		if r.lsn <= c.commit {
			c.reply(Reply{Ticket: r.ticket})
		} else {
			kept = append(kept, r)
		}
	}
	c.primary.reads = kept
}

// tick tells the commit point to peers that no entry has told, and notices
// members that keep others waiting, this one included.
func (c *Core) tick() {
	if c.primary == nil {
		c.appoint()
		return
	}
	if c.primary.active {
		c.confirm()
	}
	if c.primary.idle++; c.durable == c.tail.last() {
		c.primary.idle = 0
	}
	for i := range c.primary.peers {
		p := &c.primary.peers[i]
		if p.streaming && p.told < c.commit {
			c.send(p.id, Message{Kind: Commit, LSN: c.commit})
			p.told = c.commit
		}
		if !p.owes(c.tail.last()) {
			p.idle = 0
		} else if p.idle++; p.idle == maxIdle && p.syncing && p.streaming {
			c.giveUp(p)
		}
	}
	c.resume()
}
