package replica

import (
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/liveness"
)

// Uncommitted returns the operations that the primary of an epoch must still order, so that some tokens of a liveness
// record are committed. It repeats a token that is ordered but not committed, so that the caller can wait for it.
func (c *Core) Uncommitted(epoch chunk.Epoch, ops []chunk.Op) (missing []chunk.Op, err error) {
	if err := c.Check(epoch); err != nil {
		return nil, err
	}

	for _, op := range ops {
		switch stored := c.tokens[op.Ref.Volume]; {
		case op.Token.Compare(stored) > 0:
			missing = append(missing, op)
		case c.tail.fences(op.Ref.Volume):
			op.Token = stored
			missing = append(missing, op)
		}
	}
	return missing, nil
}

// Liveness returns a copy of the tokens of the liveness records that the primary of an epoch has, from an ID on.
func (c *Core) Liveness(epoch chunk.Epoch, from chunk.VolumeID) (liveness.Tokens, error) {
	if err := c.Check(epoch); err != nil {
		return nil, err
	}

	tokens := make(liveness.Tokens)
	for id, token := range c.tokens {
		if id >= from && liveness.Is(id) {
			tokens[id] = token
		}
	}
	return tokens, nil
}

// backlogKind returns the kind whose limit applies to op in [Core.backlogged]. A liveness record can have thousands of
// tokens. It counts as a purge, so that it leaves room for the fences of writers.
func backlogKind(op *chunk.Op) chunk.OpKind {
	if liveness.Is(op.Ref.Volume) {
		return chunk.OpPurge
	}
	return op.Kind
}
