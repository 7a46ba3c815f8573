package chunkserver

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/turn"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

const (
	// flattenBatchBytes is the batch size of a flatten, in bytes. A batch may exceed it by one chunk.
	// Client operations interleave between batches.
	flattenBatchBytes = 4 << 20
	// flattenTime is how long a flatten request runs before it returns its progress.
	flattenTime = time.Second
)

// flattenings counts the flatten requests in progress per volume. The leader may time out a request
// and retry, and the volume may then be deleted while the first request still runs. Anything that
// request wrote after the purge would leak. An earlier leader's requests are harmless: its
// connection, and all work on it, ends before the next session begins.
type flattenings struct {
	mu sync.Mutex
	of map[chunk.VolumeID]int
}

func (f *flattenings) add(id chunk.VolumeID, n int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.of[id] += n
	if f.of[id] == 0 {
		delete(f.of, id)
	}
}

// refuse returns a retryable error for the purge of a deleted volume that is still being flattened.
func (f *flattenings) refuse(op *chunk.Op) error {
	if op.Kind != chunk.OpPurge || len(op.Views) > 0 {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.of[op.Ref.Volume] > 0 {
		return fmt.Errorf("%w: volume %d is still being flattened", chunk.ErrNotReady, op.Ref.Volume)
	}
	return nil
}

// checkFlattenViews rejects a submitted flatten that could overwrite the clone's own blocks. The operations that the
// primary derives itself get a more exact check, from store.Store.Lacking.
func checkFlattenViews(op *chunk.Op) error {
	if op.Kind == chunk.OpFlatten && slices.ContainsFunc(op.Views, (*chunk.View).MissesFlatten) {
		return fmt.Errorf("%w: a flatten could change chunk %v, because a view does not see layer %d", chunk.ErrInvalid, op.Ref, chunk.FlattenSeq)
	}
	return nil
}

// answerFlatten registers the flatten before it returns, so that a later purge sees it.
func (s *Server) answerFlatten(r *wire.Request) {
	var req wire.Flatten
	if _, err := r.Decode(s.ctx, &req); err != nil {
		r.Refuse(err)
		return
	}
	s.flattenings.add(req.Volume, 1)
	r.Go(func(ctx context.Context) {
		defer s.flattenings.add(req.Volume, -1)
		r.Return(s.flatten(ctx, req))
	})
}

// flatten gives chunks of a clone the blocks that they still read from the parent. The primary
// knows which those are, so a sparse chunk takes one operation and an empty chunk none.
func (s *Server) flatten(ctx context.Context, req wire.Flatten) (done wire.Flattened, err error) {
	c := s.known(req.Copyset)
	if c == nil {
		return done, chunk.ErrNotReady
	}
	views, err := s.views.parseAll(req.Views)
	if err != nil {
		return done, err
	}
	if err := c.check(req.Epoch); err != nil { // the local data may be stale
		return done, err
	}
	var ops []chunk.Op
	began := time.Now()
	for i, index := range req.Chunks {
		var lacking []chunk.Op
		err := s.withRepair(ctx, func() (err error) {
			lacking, err = s.store.Lacking(chunk.Ref{Volume: req.Volume, Index: index}, views)
			return err
		})
		if err != nil {
			return done, err
		}
		ops = append(ops, lacking...)
		late := time.Since(began) > flattenTime
		if i < len(req.Chunks)-1 && covered(ops) < flattenBatchBytes && !late {
			continue
		}
		if err := c.admitFlatten(req.Epoch, ops...); err != nil {
			return done, err
		}
		if err := c.order(ctx, req.Epoch, ops); err != nil {
			return done, err
		}
		done.Chunks, ops = i+1, nil
		if late {
			break
		}
	}
	return done, nil
}

// parseAll decodes the views of a request.
func (v *views) parseAll(keys [][]byte) (all []*chunk.View, err error) {
	for _, key := range keys {
		view, err := v.parse(key)
		if err != nil {
			return nil, err
		}
		all = append(all, view)
	}
	return all, nil
}

// covered returns the number of bytes in the ranges of ops.
func covered(ops []chunk.Op) (n int) {
	for i := range ops {
		n += int(ops[i].Len)
	}
	return n
}

// order submits ops consecutively and waits until they are committed.
func (c *copyset) order(ctx context.Context, epoch chunk.Epoch, ops []chunk.Op) error {
	answers := make(chan error, len(ops))
	c.mu.Lock()
	for _, op := range ops {
		if ticket, ok := c.expect(func(r replica.Reply) { answers <- r.Err }); ok {
			c.execute(c.core.Step(replica.Submit{Ticket: ticket, Epoch: epoch, Op: op}))
		}
	}
	c.mu.Unlock()
	turn.End()
	return awaitAnswers(ctx, answers, len(ops))
}

// awaitAnswers waits for n answers, and returns the first error among them.
func awaitAnswers(ctx context.Context, answers <-chan error, n int) (failure error) {
	for range n {
		select {
		case err := <-answers:
			failure = cmp.Or(failure, err)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return failure
}
