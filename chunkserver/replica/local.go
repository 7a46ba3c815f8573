package replica

import "github.com/localsnap/localsnap/chunkserver/chunk"

// Following returns the epoch in which this chunkserver is an in-sync secondary, or 0 if it is not.
// The member may have been dropped from a later configuration without knowing it.
func (c *Core) Following() chunk.Epoch {
	if c.primary != nil || c.memberState != chunk.InSync || c.gap {
		return 0
	}
	return c.config.Epoch
}

// learnCommit advances the commit point of an in-sync secondary, which has all committed entries.
func (c *Core) learnCommit(e Committed) {
	if e.Epoch != 0 && e.Epoch == c.Following() {
		c.commitTo(e.LSN)
	}
}

// readLocally implements the secondary's part of a local read; see the package comment.
func (c *Core) readLocally(e LocalRead) {
	switch lost := checkLoss(c.loss(), e.Ref.Volume, e.Token, e.Token != chunk.Token{}); {
	case e.Epoch == 0 || e.Epoch != c.Following():
		c.refuse(e.Ticket, chunk.ErrStaleEpoch)
	case e.Token != (chunk.Token{}) && c.outdated(e.Ref.Volume, e.Token):
		c.refuse(e.Ticket, chunk.ErrFenced)
	case lost != nil:
		c.refuse(e.Ticket, lost)
	case c.moved(e.Ref.Volume):
		c.refuse(e.Ticket, errMoved{})
	case c.tail.changes(e.Ref, e.Off, e.Len) != 0:
		// The commit point may not arrive before the next tick, so the primary answers sooner.
		c.refuse(e.Ticket, chunk.ErrNotReady)
	default:
		c.reply(Reply{Ticket: e.Ticket})
	}
}
