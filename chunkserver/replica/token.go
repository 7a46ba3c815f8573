package replica

import (
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/ancestry"
	"github.com/localsnap/localsnap/chunkserver/internal/rangefence"
)

// takeToken records the token of an entry's operation.
func (c *Core) takeToken(op *chunk.Op) {
	id := op.Ref.Volume
	if op.Token.Compare(c.tokens[id]) > 0 {
		c.tokens[id] = op.Token
		c.attachment = max(c.attachment, op.Token.Attachment)
	}

	switch {
	case op.CompletesTombstone():
		c.tombstones = chunk.Tombstones(c.tokens)
	case ancestry.IsMark(id):
		ancestry.Prune(c.tokens)
	case rangefence.Is(id):
		c.rangeFences.Add(id, c.tokens[id])
		c.tokens, _ = c.pruner.Prune(c.tokens, id)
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
