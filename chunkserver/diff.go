package chunkserver

import (
	"context"
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// diff reports which blocks differ between two views, in copysets that all have their primary here.
// The result is at least as recent as the request and reflects only committed operations.
func (s *Server) diff(r *wire.Request) {
	r.Go(func(ctx context.Context) {
		found, err := s.findDiff(ctx, r.Payload)
		if err != nil {
			r.Refuse(err)
			return
		}
		r.Reply(nil, found.Append(nil))
	})
}

func (s *Server) findDiff(ctx context.Context, question []byte) (found chunk.Diff, err error) {
	req, err := wire.ParseDiff(question)
	if err != nil {
		return found, err
	}
	if err := s.reading.Acquire(ctx, chunk.MaxOp); err != nil {
		return found, err
	}
	defer s.reading.Release(chunk.MaxOp)
	asked := make(map[chunk.CopysetID]*copyset)
	for id, epoch := range req.Epochs {
		c := s.known(id)
		if c == nil {
			return found, fmt.Errorf("%w: copyset %d", chunk.ErrNotReady, id)
		}
		if err := c.check(epoch); err != nil {
			return found, err
		}
		asked[id] = c
	}
	wanted := func(index uint32) bool { return asked[req.Range().Locate(req.Root, index)] != nil }
	err = s.withRepair(ctx, func() (err error) {
		found, err = s.store.Diff(req.View, req.Base, req.From, req.Until, wanted, int(req.Room))
		return err
	})
	if err != nil {
		return found, err
	}
	answers := make(chan error, len(asked))
	for id, c := range asked {
		c.request(func(t replica.Ticket) replica.Event {
			return replica.Read{Ticket: t, Epoch: req.Epochs[id], Token: req.Token, Ref: chunk.Ref{Volume: req.View.Volume()}, View: req.View}
		}, func(reply replica.Reply) { answers <- c.refusal(reply.Err) })
	}
	for range asked {
		select {
		case err := <-answers:
			if err != nil {
				return found, err
			}
		case <-ctx.Done():
			return found, ctx.Err()
		}
	}
	return found, nil
}
