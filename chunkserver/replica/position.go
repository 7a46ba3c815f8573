package replica

import (
	"github.com/localsnap/localsnap/chunkserver/ancestry"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Position returns the durable end of the history. It moves back only when the member is resynced or
// leaves the copyset. It is the zero Position while the replica has a gap.
func (c *Core) Position() chunk.Position {
	if c.gap {
		return chunk.Position{}
	}
	return chunk.Position{Epoch: c.durableEpoch, LSN: c.durable}
}

// Resumption returns what the history proves about restores of the metadata.
func (c *Core) Resumption() ancestry.Resumption { return c.history().Resumption() }

// history returns the history with the entries that are not durable yet. Its tokens are valid until the next entry.
func (c *Core) history() ancestry.History {
	return ancestry.History{End: chunk.Position{Epoch: c.lastEpoch, LSN: c.tail.last()}, Tokens: c.tokens}
}

// Attachment returns the largest attachment ID in any token that the member has stored or accepted.
func (c *Core) Attachment() uint64 { return c.attachment }

// advanceDurable moves the durable end of the history to lsn.
func (c *Core) advanceDurable(lsn chunk.LSN) {
	c.durable = lsn
	switch {
	case lsn >= c.tail.last():
		c.durableEpoch = c.lastEpoch
	case lsn >= c.tail.first: // an earlier entry has left the tail, so its epoch is unknown
		c.durableEpoch = c.tail.at(lsn).entry.Epoch
	}
}
