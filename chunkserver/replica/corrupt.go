package replica

import (
	"math"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// This file has the rules for a member whose store has found corruption in the copyset's history. See
// "Corrupt entries" in the package comment.

// noEnd is the Last of a Status with which a member disqualifies itself. No history extends one that
// ends there.
const noEnd chunk.LSN = math.MaxUint64

// cannotSupply reports whether a member whose history ends at last would need a corrupt entry from this one.
func (c *Core) cannotSupply(last chunk.LSN) bool { return c.corrupt > max(last, c.commit) }

// disqualifySelf makes the primary report itself, so that the copyset continues from another member.
func (c *Core) disqualifySelf() {
	c.primary.corrupt = true
	c.effects.Suspects = append(c.effects.Suspects, c.self)
}

// disqualifyPeer handles a Status that ends at noEnd.
func (c *Core) disqualifyPeer(p *peer) {
	p.trusted, p.suspect, p.corrupt = false, true, true
	c.effects.Suspects = append(c.effects.Suspects, p.id)
}
