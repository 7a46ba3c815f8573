package replica

import (
	"maps"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

func (c *Core) receive(from chunk.ChunkserverID, m *Message) {
	if m.Config != nil && (m.Config.Primary == from || m.Config.Primary == c.self) {
		c.configure(*m.Config)
	}
	if m.Epoch != c.config.Epoch {
		return
	}
	if c.primary != nil {
		c.receiveAsPrimary(from, m)
	} else if c.follows(from) {
		c.receiveAsSecondary(m)
	}
}

func (c *Core) receiveAsPrimary(from chunk.ChunkserverID, m *Message) {
	p := c.primary.peer(from)
	if p == nil {
		return
	}
	switch m.Kind {
	case Status:
		c.heard(p, m)
	case Ack:
		c.acked(p, m.LSN)
	case Append:
		c.inherit(&m.Entry)
	}
}

// appoint tells the primary that it is one, unless it has probed already. So it is
// enough that one member hears of a configuration, even if the leader that told it
// has failed.
func (c *Core) appoint() {
	if c.primary == nil && c.round == 0 && c.follows(c.config.Primary) {
		config := c.config
		c.send(c.config.Primary, Message{Kind: Appoint, Config: &config})
	}
}

// follows reports whether this is a secondary of the primary chunkserver.
func (c *Core) follows(id chunk.ChunkserverID) bool {
	return (c.standing == chunk.InSync || c.standing == chunk.Syncing) && c.config.Primary == id
}

func (c *Core) receiveAsSecondary(m *Message) {
	switch m.Kind {
	case Probe:
		if m.Round > c.round {
			c.round, c.arrived = m.Round, nil
		}
		if m.Round == c.round {
			c.offer(m)
			c.sendStatus()
		}
	case Append:
		// What was sent again is here already; behind a gap, the primary
		// is about to probe.
		if m.Entry.LSN == c.tail.next && c.reliable() {
			c.accept(slot{entry: m.Entry})
			c.commitTo(m.Entry.Commit)
			c.confirm()
		}
	case Commit:
		if c.reliable() {
			c.commitTo(m.LSN)
			c.confirm()
		}
	case Tokens, Reset, Copy:
		if c.standing == chunk.Syncing && c.round != 0 && m.Round == c.round {
			c.receiveSyncing(m)
		}
	}
}

// receiveSyncing takes in what only a member that is syncing is told, on the
// stream of this round.
func (c *Core) receiveSyncing(m *Message) {
	switch joined := c.joined == c.round; {
	case m.Kind == Copy:
		// Behind another entry it would be late, and undo that.
		if joined && m.LSN == c.tail.last() {
			c.effects.Copies = append(c.effects.Copies, *m.Copy)
		}
	case joined: // it was sent again
	case m.Kind == Tokens:
		if c.arrived == nil {
			c.arrived = make(map[chunk.VolumeID]chunk.Token)
		}
		maps.Copy(c.arrived, m.Tokens)
	case m.Kind == Reset:
		c.join(m)
	}
}

// join leaves the history that is here for the primary's, whose content up to
// the message's LSN is to be pulled.
func (c *Core) join(m *Message) {
	c.jump(m.LSN, m.LastEpoch)
	c.tokens = make(map[chunk.VolumeID]chunk.Token, len(c.arrived))
	maps.Copy(c.tokens, c.arrived)
	c.effects.Reset = &History{LastEpoch: m.LastEpoch, LSN: m.LSN, Tokens: c.arrived}
	c.joined, c.arrived = c.round, nil
	c.send(c.config.Primary, Message{Kind: Ack, LSN: c.durable})
}

// shed lets go of parts of a copy that is out. What is left is not what any history says,
// so the member leaves its own where it ends: the copy can only be brought up to date.
func (c *Core) shed(e Shed) {
	m := c.config.Member(c.self)
	switch {
	case e.Epoch != c.config.Epoch, e.Epoch != c.promised, m == nil, m.State != chunk.Out:
		c.refuse(e.Ticket, chunk.ErrStaleEpoch)
		return
	case inSync(&c.config) < minInSync:
		c.refuse(e.Ticket, chunk.ErrNotReady)
		return
	case len(e.Parts) == 0: // the replica stays whole
		c.reply(Reply{Ticket: e.Ticket})
		return
	}
	last := c.tail.last()
	c.jump(last, c.lastEpoch)
	c.effects.Reset = &History{LastEpoch: c.lastEpoch, LSN: last, Tokens: maps.Clone(c.tokens)}
	for _, part := range e.Parts {
		c.effects.Copies = append(c.effects.Copies, chunk.Copy{Part: part, Data: e.Keep[part]})
	}
	c.reply(Reply{Ticket: e.Ticket})
}

// offer sends the primary the entries behind the end of its history, which its probe
// tells. If the history here ends in an earlier epoch, it can't be longer.
func (c *Core) offer(probe *Message) {
	if c.standing != chunk.InSync || probe.LastEpoch > c.lastEpoch {
		return
	}
	for lsn := max(probe.Last+1, c.tail.first); lsn < c.tail.next; lsn++ {
		c.send(c.config.Primary, Message{Kind: Append, Entry: c.tail.at(lsn).entry})
	}
}

// sendStatus answers the last probe.
func (c *Core) sendStatus() {
	m := Message{Kind: Status, Round: c.round, Last: c.tail.last(), LastEpoch: c.lastEpoch, Committed: c.commit}
	if c.reliable() {
		m.LSN = c.durable
	}
	c.send(c.config.Primary, m)
}
