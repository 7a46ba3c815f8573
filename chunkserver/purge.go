package chunkserver

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

const (
	// purgesPerBatch is the number of purges ordered before client operations can interleave.
	purgesPerBatch = 16
	// purgeTime is how long a purge request runs before it returns its progress.
	purgeTime = time.Second
)

// purge purges the chunks of a volume in one copyset that may hold garbage. It orders one operation
// per chunk, because a syncing member tracks purges by chunk.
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
	// The selection must see every write that has been ordered.
	if err := c.awaitVisible(ctx, req.Epoch); err != nil {
		return done, err
	}
	for began, from := time.Now(), req.From; ; {
		indices, next, err := s.chunksWithLayers(req.Copyset, req.Volume, req.Ranges, from)
		if err != nil {
			return done, err
		}
		for batch := range slices.Chunk(indices, purgesPerBatch) {
			if err := c.orderPurges(ctx, req.Epoch, op, batch); err != nil {
				return done, err
			}
			done.Chunks += len(batch)
			if time.Since(began) > purgeTime {
				next = batch[len(batch)-1] + 1
				break
			}
		}
		if from = next; next == 0 || time.Since(began) > purgeTime {
			done.Next = next
			// Check the epoch last: a deposed primary may have dropped its replica meanwhile.
			return done, c.check(req.Epoch)
		}
	}
}

// orderPurges orders op for each of the chunks, and waits until all are committed.
func (c *copyset) orderPurges(ctx context.Context, epoch chunk.Epoch, op chunk.Op, indices []uint32) error {
	ops := make([]chunk.Op, len(indices))
	for i, index := range indices {
		ops[i] = op
		ops[i].Ref.Index = index
	}
	return c.order(ctx, ops, func(t replica.Ticket, op chunk.Op) (replica.Event, error) {
		return replica.Submit{Ticket: t, Epoch: epoch, Op: op}, c.purges.admit(&op)
	})
}

// chunksWithLayers returns some chunks of a volume, starting at from, that have a layer in any of
// the ranges. next is the index at which to continue, or 0 at the end.
func (s *Server) chunksWithLayers(id chunk.CopysetID, volume chunk.VolumeID, ranges []chunk.Range, from uint32) (indices []uint32, next uint32, err error) {
	chunks, err := s.store.Survey(id, chunk.Ref{Volume: volume, Index: from}.Previous(), surveyed, chunk.MaxLSN)
	for _, c := range chunks {
		if c.Ref.Volume != volume {
			return indices, 0, nil
		}
		if slices.ContainsFunc(c.Layers, func(l chunk.LayerSurvey) bool { return chunk.InRanges(l.Seq, ranges) }) {
			indices = append(indices, c.Ref.Index)
		}
		next = c.Ref.Index + 1
	}
	return indices, next, err
}
