package chunkserver

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/liveness"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// livenessPerPage bounds the tokens in one reply, which take up to 90 bytes each.
const livenessPerPage = 8192

// storeLiveness commits the parts of a liveness record that the copyset lacks. Tokens need no admission, so this
// also works on a full drive.
func (s *Server) storeLiveness(ctx context.Context, req wire.StoreLiveness) (struct{}, error) {
	c := s.known(req.Copyset)
	if c == nil {
		return struct{}{}, chunk.ErrNotReady
	}

	for _, stage := range liveness.Stages(req.Record) {
		c.mu.Lock()
		ops, err := c.core.Uncommitted(req.Epoch, stage)
		c.mu.Unlock()
		if err != nil {
			return struct{}{}, err
		}

		err = c.orderFences(ctx, req.Epoch, ops)
		if errors.Is(err, chunk.ErrFenced) { // a newer record has overtaken this one, and may not be committed yet
			err = chunk.ErrNotReady
		}
		if err != nil {
			return struct{}{}, err
		}
	}
	return struct{}{}, nil
}

// readLiveness returns one page of a copyset's liveness records.
func (s *Server) readLiveness(_ context.Context, req wire.ReadLiveness) (wire.LivenessPage, error) {
	c := s.known(req.Copyset)
	if c == nil {
		return wire.LivenessPage{}, chunk.ErrNotReady
	}
	tokens, err := c.liveness(req.Epoch, req.From)
	if err != nil || len(tokens) <= livenessPerPage {
		return wire.LivenessPage{Tokens: tokens}, err
	}

	next := slices.Sorted(maps.Keys(tokens))[livenessPerPage]
	maps.DeleteFunc(tokens, func(id chunk.VolumeID, _ chunk.Token) bool { return id >= next })
	return wire.LivenessPage{Tokens: tokens, Next: next}, nil
}

func (c *copyset) liveness(epoch chunk.Epoch, from chunk.VolumeID) (liveness.Tokens, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.core.Liveness(epoch, from)
}

// compactLiveness erases the redundant tokens of the copyset's liveness records, and returns their number.
func (c *copyset) compactLiveness(ctx context.Context, epoch chunk.Epoch, deleted []chunk.VolumeRange) (erased int, err error) {
	tokens, err := c.liveness(epoch, 0)
	if err != nil {
		return 0, err
	}

	plan := liveness.Compact(tokens, deleted)
	if err := c.orderFences(ctx, epoch, plan.Merges); err != nil {
		return 0, err
	}
	return len(plan.Erasures), c.orderFences(ctx, epoch, plan.Erasures)
}
