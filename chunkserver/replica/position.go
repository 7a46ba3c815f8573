package replica

import "github.com/localsnap/localsnap/chunkserver/chunk"

// Position returns the durable end of the history. It moves back only when the member is resynced or
// leaves the copyset. It is the zero Position while the replica has a gap.
func (c *Core) Position() chunk.Position {
	if c.gap {
		return chunk.Position{}
	}
	return chunk.Position{Epoch: c.durableEpoch, LSN: c.durable}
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
