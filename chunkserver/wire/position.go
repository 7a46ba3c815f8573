package wire

import (
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
)

// Position reports the durable end of an in-sync replica's history.
type Position struct {
	Copyset chunk.CopysetID
	Epoch   chunk.Epoch // of the configuration in which the replica is in sync
	End     chunk.Position
}

// PositionOf returns the position of a replica. Its Epoch is 0 unless the replica is in sync.
func PositionOf(c *replica.Core) Position {
	p := Position{Copyset: c.Config().ID, End: c.Position()}
	if c.Standing() == chunk.InSync {
		p.Epoch = c.Config().Epoch
	}
	return p
}
