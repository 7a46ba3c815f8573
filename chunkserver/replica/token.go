package replica

import (
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/rangefence"
	"github.com/localsnap/localsnap/chunkserver/internal/tokenmap"
)

// TakeToken applies an operation to a copyset's tokens as a store does, for simulators that model the store.
// As with append, tokens may be nil, and the caller must continue with the returned map.
func TakeToken(tokens map[chunk.VolumeID]chunk.Token, op *chunk.Op) map[chunk.VolumeID]chunk.Token {
	tokens, _ = new(tokenmap.Updater).Take(tokens, op)
	return tokens
}

// takeToken records the token of an entry's operation.
func (c *Core) takeToken(op *chunk.Op) {
	var change tokenmap.Change
	c.tokens, change = c.updater.Take(c.tokens, op)
	if change.Raised {
		c.attachment = max(c.attachment, op.Token.Attachment)
	}

	switch id := op.Ref.Volume; {
	case op.CompletesTombstone():
		c.tombstones = chunk.Tombstones(c.tokens)
	case rangefence.Is(id):
		c.rangeFences.Add(id, c.tokens[id])
	}
}

// indexTokens derives the tombstones and the range fences from a new set of tokens.
func (c *Core) indexTokens() {
	c.tombstones = chunk.Tombstones(c.tokens)
	c.rangeFences = rangefence.NewIndex(c.tokens)
}

// outdated reports whether the history rejects a writer's token for a volume.
func (c *Core) outdated(volume chunk.VolumeID, token chunk.Token) bool {
	return token.Compare(c.tokens[volume]) < 0 || c.rangeFences.Rejects(volume, token.Attachment)
}

// PlanRangeFences returns the operations with which the primary of an epoch can replace its tokens in some ranges of
// deleted volumes. It keeps the tokens of attachments after lastAttachment.
func (c *Core) PlanRangeFences(epoch chunk.Epoch, dead []chunk.VolumeRange, lastAttachment uint64) (ops []chunk.Op, replaced int, err error) {
	if err := c.Check(epoch); err != nil {
		return nil, 0, err
	}
	if c.primary.provisional { // its backlog is limited, and the fences of writers need it
		return nil, 0, chunk.ErrNotReady
	}
	return rangefence.Plan(c.tokens, dead, lastAttachment)
}
