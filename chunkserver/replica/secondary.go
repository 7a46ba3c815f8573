package replica

import (
	"maps"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

func (c *Core) receive(from chunk.ChunkserverID, m *Message) {
	if m.Config != nil && (m.Config.Primary == from || m.Config.Primary == c.self && appoints(m.Config)) {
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
		c.handleStatus(p, m)
	case Ack:
		c.acked(p, m.LSN)
	case Append:
		if p.current {
			c.inheritFrom(p, &m.Entry)
		} else {
			c.inherit(&m.Entry)
		}
	}
}

// appoint notifies the primary of its role, unless it has already probed. A configuration therefore
// takes effect if any one member receives it, even if the leader then fails.
func (c *Core) appoint() {
	if c.awaitsProbe() {
		config := c.config
		c.send(c.config.Primary, Message{Kind: Appoint, Config: &config})
	}
}

// appoints reports whether a secondary may pass a configuration on to its primary. A sole in-sync
// member takes it only from the leader, because messages between members omit the fences and the
// marks of current members.
func appoints(config *chunk.Copyset) bool { return inSync(config) > 1 }

// awaitsProbe reports whether this is a secondary that must appoint its primary, which has not probed
// it in this epoch.
func (c *Core) awaitsProbe() bool {
	return c.primary == nil && c.round == 0 && c.follows(c.config.Primary) && appoints(&c.config)
}

// follows reports whether this member is a secondary and id is its primary.
func (c *Core) follows(id chunk.ChunkserverID) bool {
	return (c.memberState == chunk.InSync || c.memberState == chunk.Syncing) && c.config.Primary == id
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
		// Ignore duplicates. After a gap, the primary is about to probe.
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
	case Tokens, Reset, Copies:
		if c.memberState == chunk.Syncing && c.round != 0 && m.Round == c.round {
			c.receiveSyncing(m)
		}
	}
}

// receiveSyncing handles the resync messages of the current round.
func (c *Core) receiveSyncing(m *Message) {
	switch joined := c.joined == c.round; {
	case m.Kind == Copies:
		// Applied after a later entry, the copy would undo that entry.
		if joined && m.LSN == c.tail.last() {
			c.effects.Copies = append(c.effects.Copies, m.Copies...)
		}
	case joined: // duplicate
	case m.Kind == Tokens:
		if c.arrived == nil {
			c.arrived = make(map[chunk.VolumeID]chunk.Token)
		}
		maps.Copy(c.arrived, m.Tokens)
	case m.Kind == Reset:
		c.join(m)
	}
}

// join abandons the local history for the primary's. Content up to the message's LSN must be
// pulled.
func (c *Core) join(m *Message) {
	c.effects.Drop = c.predatesRecreation()
	c.jump(m.LSN, m.LastEpoch)
	c.tokens = make(map[chunk.VolumeID]chunk.Token, len(c.arrived))
	maps.Copy(c.tokens, c.arrived)
	c.carryGap()
	c.indexTokens()
	c.effects.Reset = &History{LastEpoch: m.LastEpoch, LSN: m.LSN, Tokens: maps.Clone(c.tokens)}
	c.joined, c.arrived = c.round, nil
	c.send(c.config.Primary, Message{Kind: Ack, LSN: c.durable})
}

// shed frees blocks of an out replica. The remaining content matches no history, so the member
// resets its own in place, and the replica is usable only after a resync.
func (c *Core) shed(e Shed) {
	m := c.config.Member(c.self)
	switch {
	case e.Epoch != c.config.Epoch, e.Epoch != c.promised, m == nil, m.State != chunk.Out:
		c.refuse(e.Ticket, chunk.ErrStaleEpoch)
		return
	case inSync(&c.config) < 2: // whatever the write minimum is
		c.refuse(e.Ticket, chunk.ErrNotReady)
		return
	case len(e.Parts) == 0: // the replica stays whole
		c.reply(Reply{Ticket: e.Ticket})
		return
	}
	c.resetInPlace()
	for _, part := range e.Parts {
		c.effects.Copies = append(c.effects.Copies, chunk.Copy{Part: part, Data: e.Keep[part]})
	}
	c.reply(Reply{Ticket: e.Ticket})
}

// offer sends the primary the entries after the end of its history, as given in its probe. A local
// history that ends in an earlier epoch cannot be longer. The history of a current member may have
// diverged, so such a member offers entries only if its history extends the primary's.
func (c *Core) offer(probe *Message) {
	longer := c.memberState == chunk.InSync && probe.LastEpoch <= c.lastEpoch
	if c.catchingUp() {
		longer = c.extends(probe.Last, probe.LastEpoch)
	}
	corrupt := longer && c.cannotSupply(probe.Last)
	// A primary that has lost committed entries must learn that from the Status. A current member need not
	// disqualify itself, because the primary reports its longer history as diverged.
	c.withheld = corrupt && probe.Last >= c.commit && c.memberState == chunk.InSync
	if !longer || corrupt || c.gap {
		return
	}
	for lsn := max(probe.Last+1, c.tail.first); lsn < c.tail.next; lsn++ {
		c.send(c.config.Primary, Message{Kind: Append, Entry: c.tail.at(lsn).entry})
	}
}

// sendStatus replies to the last probe.
func (c *Core) sendStatus() {
	m := Message{Kind: Status, Round: c.round, Last: c.tail.last(), LastEpoch: c.lastEpoch, Committed: c.commit}
	if c.reliable() {
		m.LSN = c.durable
	}
	if c.gap && !c.reliable() || c.withheld {
		m = Message{Kind: Status, Round: c.round, Last: noEnd}
	}
	c.send(c.config.Primary, m)
}
