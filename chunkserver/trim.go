package chunkserver

import (
	"cmp"
	"context"
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/turn"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// A stored trim takes a page of the index for each chunk, and most trims cover space that was never written. The
// gateway therefore asks the primaries first which ranges it can omit. Only the primary decides, because a syncing
// member has other content. A range can be omitted if all of these hold:
//
//   - No write to the range is pending, so the store shows its committed state.
//   - The writer's view reads the range as zeros. That view includes older layers and the parents of a clone. A lost
//     index record may have had data, so it counts as data.
//   - The copyset would acknowledge a write of that writer; see replica.Omit.
//
// The gateway locks the blocks from the query to the end of the trim, so no write to them arrives meanwhile.

// queryTrim replies to a wire.TrimQuery.
func (s *Server) queryTrim(r *wire.Request) {
	r.Go(func(ctx context.Context) {
		verdicts, err := s.judgeTrim(ctx, r.Payload)
		if err != nil {
			r.Refuse(err)
			return
		}
		r.Reply(nil, verdicts)
	})
}

// A served is a copyset in one epoch.
type served struct {
	*copyset
	epoch chunk.Epoch
}

// judgeTrim returns the verdict for each range of an encoded query.
func (s *Server) judgeTrim(ctx context.Context, encoded []byte) ([]byte, error) {
	query, err := wire.ParseTrimQuery(encoded)
	if err != nil {
		return nil, err
	}
	view, err := s.views.parse(query.View)
	if err != nil {
		return nil, err
	}
	if !view.Lineage().Sees(query.Token.Seq) {
		return nil, fmt.Errorf("%w: trim at sequence number %d, which its view does not see", chunk.ErrInvalid, query.Token.Seq)
	}
	verdicts := make([]byte, len(query.Ranges))
	omitting := make(map[served]struct{})
	for i, r := range query.Ranges {
		c, ref := s.known(r.Copyset), chunk.Ref{Volume: view.Volume(), Index: r.Index}
		if c == nil {
			return nil, fmt.Errorf("%w: copyset %d", chunk.ErrNotReady, r.Copyset)
		}
		if err := cmp.Or(c.barrier(r.Epoch, ref, r.Off, r.Len), ctx.Err()); err != nil {
			return nil, err
		}
		if s.store.ReadsZeros(view, ref, r.Off, r.Len) {
			verdicts[i] = wire.TrimOmit
			omitting[served{c, r.Epoch}] = struct{}{}
		}
	}
	return verdicts, confirmOmissions(ctx, omitting, view.Volume(), query.Token)
}

// confirmOmissions returns nil once each of the copysets has shown that it would acknowledge a write with the token.
func confirmOmissions(ctx context.Context, copysets map[served]struct{}, volume chunk.VolumeID, token chunk.Token) error {
	answers := make(chan error, len(copysets))
	for c := range copysets {
		c.requestLater(func(t replica.Ticket) replica.Event {
			return replica.Omit{Ticket: t, Epoch: c.epoch, Volume: volume, Token: token}
		}, func(reply replica.Reply) { answers <- c.refusal(reply.Err) })
	}
	turn.End() // the copysets share one write of each journal
	return awaitAnswers(ctx, answers, len(copysets))
}
