package chunkserver

import (
	"cmp"
	"context"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

const (
	// fencesPerBatch is the number of operations on tokens that are ordered before client operations can interleave.
	fencesPerBatch = 32
	// maxReplacedTokens is the number of tokens after which a request leaves the other copysets to the next one. An aged
	// store has millions, and a checkpoint that deleted them all would stall its writes.
	maxReplacedTokens = 50_000
)

// fenceRanges replaces the tokens of deleted volumes with range fences. A copyset that fails does not stop the others.
// After an error, a repeated request orders only what is left.
func (s *Server) fenceRanges(ctx context.Context, req wire.FenceRanges) (_ struct{}, failure error) {
	total := 0
	for id := range req.Epochs {
		c := s.known(id)
		if c == nil || total >= maxReplacedTokens {
			failure = chunk.ErrNotReady
			continue
		}

		replaced, err := c.fenceRanges(ctx, req)
		total += replaced
		if err == nil && req.Compact {
			replaced, err = c.compactLiveness(ctx, req.Epochs[id], req.Dead)
			total += replaced
		}
		failure = cmp.Or(failure, err)
	}
	return struct{}{}, failure
}

// fenceRanges orders the range fences of one copyset, and returns the number of tokens that they replace.
func (c *copyset) fenceRanges(ctx context.Context, req wire.FenceRanges) (replaced int, err error) {
	epoch := req.Epochs[c.id]
	c.mu.Lock()
	ops, replaced, err := c.core.PlanRangeFences(epoch, req.Dead, req.LastAttachment)
	c.mu.Unlock()
	if err != nil {
		return 0, err
	}

	return replaced, c.orderFences(ctx, epoch, ops)
}

// orderFences orders operations on tokens in batches, and waits until all are committed.
func (c *copyset) orderFences(ctx context.Context, epoch chunk.Epoch, ops []chunk.Op) error {
	for batch := range slices.Chunk(ops, fencesPerBatch) {
		if err := c.order(ctx, epoch, batch); err != nil {
			return err
		}
	}
	return nil
}
