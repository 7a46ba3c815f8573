package chunkserver

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/purgeviews"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

const (
	// purgesPerBatch is the number of chunks that are purged before client operations can interleave.
	purgesPerBatch = 16
	// purgeTime is how long a purge request runs before it returns its progress.
	purgeTime = time.Second
)

// purge purges the chunks of a volume in one copyset that may hold garbage. It orders separate operations
// for each chunk, because a syncing member tracks purges by chunk.
func (s *Server) purge(ctx context.Context, req wire.Purge) (done wire.Purged, err error) {
	op := chunk.Op{Kind: chunk.OpPurge, Ref: chunk.Ref{Volume: req.Volume}, UpTo: req.UpTo}
	if op.Views, err = s.views.parseAll(req.Views); err != nil {
		return done, err
	}
	if err := op.Validate(); err != nil {
		return done, err
	}
	if len(req.Ranges) == 0 {
		return done, fmt.Errorf("%w: purge of volume %d without sequence ranges", chunk.ErrInvalid, req.Volume)
	}
	c := s.known(req.Copyset)
	if c == nil {
		return done, chunk.ErrNotReady
	}
	if err := s.flattenings.refuse(&op); err != nil {
		return done, err
	}
	indices, err := c.purgeable(ctx, req)
	if err != nil {
		return done, err
	}
	first, _ := slices.BinarySearch(indices, req.From)
	purges := purgeviews.Shorten(op)
	began := time.Now()
	for batch := range slices.Chunk(indices[first:], purgesPerBatch) {
		if time.Since(began) > purgeTime && done.Chunks > 0 {
			done.Next = batch[0]
			break
		}
		if err := c.orderPurges(ctx, req.Epoch, purges, batch); err != nil {
			return done, err
		}
		done.Chunks += len(batch)
	}
	// Check the epoch last: a deposed primary may have dropped its replica before the selection.
	return done, c.check(req.Epoch)
}

// findClean returns the copysets in which a purge has nothing to do. It takes the same steps as purge, in
// the same order, but searches the index only once.
func (s *Server) findClean(_ context.Context, req wire.FindClean) (clean []chunk.CopysetID, err error) {
	if len(req.Ranges) == 0 {
		return nil, fmt.Errorf("%w: purge of volume %d without sequence ranges", chunk.ErrInvalid, req.Volume)
	}
	if err := s.flattenings.refuse(&chunk.Op{Kind: chunk.OpPurge, Ref: chunk.Ref{Volume: req.Volume}}); err != nil {
		return nil, err
	}
	s.lender.Outdate(req.Volume)

	settled := make(map[chunk.CopysetID]*copyset, len(req.Copysets))
	for id, epoch := range req.Copysets {
		if c := s.known(id); c != nil && c.isVisible(epoch) {
			settled[id] = c
		}
	}

	unwritten, err := s.store.Unwritten(slices.Sorted(maps.Keys(settled)), req.Volume, req.Ranges)
	if err != nil {
		return nil, err
	}
	deposed := func(id chunk.CopysetID) bool { return settled[id].check(req.Copysets[id]) != nil }
	return slices.DeleteFunc(unwritten, deposed), nil
}

// isVisible reports whether awaitVisible would succeed without waiting.
func (c *copyset) isVisible(epoch chunk.Epoch) bool {
	var visible atomic.Bool
	settle := func(t replica.Ticket) replica.Event { return replica.Settle{Ticket: t, Epoch: epoch} }
	c.request(settle, func(r replica.Reply) { visible.Store(r.Err == nil) })
	return visible.Load()
}

// purgeable returns the ascending indices of the chunks that a request selects.
func (c *copyset) purgeable(ctx context.Context, req wire.Purge) ([]uint32, error) {
	if len(req.Chunks) > 0 {
		return req.Chunks, nil
	}
	c.server.lender.Outdate(req.Volume)
	// The selection must see every write that has been ordered.
	if err := c.awaitVisible(ctx, req.Epoch); err != nil {
		return nil, err
	}
	return c.server.store.Written(req.Copyset, req.Volume, req.Ranges)
}

// orderPurges orders the purges for each of the chunks, and waits until all are committed.
func (c *copyset) orderPurges(ctx context.Context, epoch chunk.Epoch, purges []chunk.Op, indices []uint32) error {
	ops := make([]chunk.Op, 0, len(indices)*len(purges))
	for _, index := range indices {
		for _, op := range purges {
			op.Ref.Index = index
			ops = append(ops, op)
		}
	}
	return c.order(ctx, epoch, ops)
}
