package chunkserver

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/resync"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// compareCost is the cost of comparing one block, in bytes of the resync rate limit.
const compareCost = 256

// peerTimeout bounds the wait for a peer's reply.
const peerTimeout = 10 * time.Second

// maxSurveyedLayers bounds the layers in a reply, so that it fits in a frame.
const maxSurveyedLayers = 8192

// maxHoldTime is the time after which a pull returns the parts read so far, because writes to them
// are blocked meanwhile.
const maxHoldTime = 100 * time.Millisecond

// visible waits until the store reflects every operation of a stream's history so far.
func (s *Server) visible(ctx context.Context, stream wire.Stream) error {
	c := s.known(stream.Copyset)
	if c == nil {
		return chunk.ErrNotReady
	}
	return c.awaitVisible(ctx, stream.Epoch)
}

// changes lists the next chunks of the local replica that changed after req.Trusted.
func (s *Server) changes(ctx context.Context, req wire.Survey) (changed wire.Changed, err error) {
	if err := s.visible(ctx, req.Stream); err != nil {
		return changed, err
	}
	chunks, err := s.store.Changes(req.Copyset, req.After, surveyed, req.Trusted)
	if errors.Is(err, store.ErrChangesUnknown) {
		return wire.Changed{Untracked: true}, nil
	}
	for _, c := range chunks {
		changed.Chunks = append(changed.Chunks, c.Ref)
	}
	return changed, err
}

// survey lists chunks for a syncing or out member. It reflects at least every operation ordered
// before the member joined its stream.
func (s *Server) survey(ctx context.Context, req wire.Survey) ([]chunk.Survey, error) {
	return s.describe(ctx, req.Stream, func() ([]chunk.Survey, error) {
		return s.store.Survey(req.Copyset, req.After, surveyed, req.Trusted)
	})
}

// inspect is like survey, for the given chunks.
func (s *Server) inspect(ctx context.Context, req wire.Inspect) ([]chunk.Survey, error) {
	return s.describe(ctx, req.Stream, func() ([]chunk.Survey, error) {
		return s.store.SurveyChunks(req.Chunks[:min(len(req.Chunks), surveyed)], req.Trusted)
	})
}

// describe returns as many of the surveys that list finds as fit in a reply.
func (s *Server) describe(ctx context.Context, stream wire.Stream, list func() ([]chunk.Survey, error)) ([]chunk.Survey, error) {
	if err := s.visible(ctx, stream); err != nil {
		return nil, err
	}
	chunks, err := list()
	if err != nil {
		return nil, err
	}
	// Check the epoch last: a deposed primary may have dropped its replica meanwhile.
	return fitFrame(chunks), s.known(stream.Copyset).check(stream.Epoch)
}

// fitFrame returns the first surveys that fit in a reply, and at least one.
func fitFrame(chunks []chunk.Survey) []chunk.Survey {
	layers := 0
	for i, c := range chunks {
		layers += len(c.Layers)
		if layers > maxSurveyedLayers && i > 0 {
			return chunks[:i]
		}
	}
	return chunks
}

// maxBitmaps is the maximum number of parts in one wire.DataBlocks request.
const maxBitmaps = 1024

// dataBlocks reports to an out member which blocks of some parts are still live.
func (s *Server) dataBlocks(ctx context.Context, req wire.DataBlocks) (bitmaps []uint64, err error) {
	if len(req.Parts) > maxBitmaps {
		return nil, fmt.Errorf("%w: request for %d parts exceeds the limit of %d", chunk.ErrInvalid, len(req.Parts), maxBitmaps)
	}
	c := s.known(req.Copyset)
	if c == nil {
		return nil, chunk.ErrNotReady
	}
	bitmaps = make([]uint64, len(req.Parts))
	for i, part := range req.Parts {
		err := s.withRepair(ctx, func() (err error) {
			bitmaps[i], err = s.store.DataBlocks(part)
			return err
		})
		if errors.Is(err, chunk.ErrDamaged) {
			bitmaps[i] = math.MaxUint64 // the member may have the only intact blocks
		} else if err != nil {
			return nil, err
		}
	}
	// Check the epoch last: a deposed primary may have dropped its replica during the loop.
	return bitmaps, c.check(req.Epoch)
}

// awaitVisible waits until the current history is visible in the store.
func (c *copyset) awaitVisible(ctx context.Context, epoch chunk.Epoch) error {
	return c.await(ctx, func(t replica.Ticket) replica.Event { return replica.Settle{Ticket: t, Epoch: epoch} })
}

// hold blocks writes to a range for a syncing member, and waits until earlier ones are visible. If
// it succeeds, the caller must release the ticket.
func (c *copyset) hold(to chunk.ChunkserverID, stream wire.Stream, h replica.Hold) (replica.Ticket, error) {
	held := make(chan error, 1)
	ticket := c.request(func(t replica.Ticket) replica.Event {
		h.Ticket, h.Epoch, h.Chunkserver, h.Round = t, stream.Epoch, to, stream.Round
		return h
	}, func(r replica.Reply) { held <- r.Err })
	select {
	case err := <-held: // when earlier entries are durable, or the epoch ends
		return ticket, err
	case <-c.server.ctx.Done(): // the copyset may never reply
		return 0, chunk.ErrStopped
	}
}

// supplyAll sends parts of one chunk to the member that pulls them.
func (s *Server) supplyAll(r *wire.Request, from chunk.ChunkserverID) {
	req, err := wire.ParsePullAll(r.Payload)
	if err != nil {
		r.Refuse(err)
		return
	}
	c := s.targetCopyset(r, req.Parts[0].Copyset, nil)
	if c == nil {
		return
	}
	req.Parts = req.Parts[:min(len(req.Parts), resync.MaxPullParts)]
	r.Go(func(ctx context.Context) { r.Return(c.supplyAll(ctx, from, &req)) })
}

// supplyAll sends a prefix of the requested parts in one message. It includes parts that are already
// identical, so that the member records them as changed: the primary's part may have changed and
// changed back, and a third member may have the content in between.
func (c *copyset) supplyAll(ctx context.Context, to chunk.ChunkserverID, req *wire.PullAll) (reply wire.PulledAll, err error) {
	s, first := c.server, req.Parts[0].Part
	from, until := first.Off(), uint32(0)
	parts := make([]chunk.Part, len(req.Parts))
	for i := range req.Parts {
		parts[i] = req.Parts[i].Part
		off := req.Parts[i].Part.Off()
		from, until = min(from, off), max(until, off+chunk.PartSize)
	}
	repairs, err := c.restoreForPull(ctx, to, req.Parts[0].Stream, first.Ref)
	if err != nil {
		return reply, err
	}
	ahead := s.store.ReadAhead(ctx, s.partsToRead(parts, req.Share)) // before the hold, so that writes do not wait for the disk
	defer ahead.Close()
	ticket, err := c.hold(to, req.Parts[0].Stream, replica.Hold{Ref: first.Ref, Off: from, Len: until - from, Relatives: req.Share})
	if err != nil {
		return reply, err
	}
	var (
		copies []chunk.Copy
		shared map[chunk.Part]chunk.Copy
	)
	if req.Share {
		shared = s.store.SharedCopies(parts)
	}
	for began := time.Now(); len(copies) < len(req.Parts); {
		copied, isShared := shared[parts[len(copies)]]
		if !isShared {
			copied, err = s.readCopy(ctx, ahead.Differ, &req.Parts[len(copies)], req, repairs)
		}
		if err != nil {
			copies = nil
			break
		}
		copies, reply.Bytes = append(copies, copied), reply.Bytes+len(copied.Content)
		if reply.Bytes >= resync.MaxPullBytes || time.Since(began) > maxHoldTime {
			break
		}
	}
	stepErr := c.step(replica.Release{Ticket: ticket, Copies: copies})
	if err == nil {
		err = stepErr
	}
	for i := range copies { // the step has encoded them
		if content := copies[i].Content; content != nil {
			buffer.Give(content)
		}
	}
	if err != nil {
		return wire.PulledAll{}, err
	}
	s.supplied.Add(uint64(reply.Bytes))
	reply.Parts, reply.Load, reply.Pause = len(copies), s.pace.clientLoad(), c.networkPause(to, reply.Bytes, 0)
	return reply, nil
}

// partsToRead returns the parts that a pull will probably read. If it may share blocks, it reads no part that has only those.
func (s *Server) partsToRead(parts []chunk.Part, share bool) []chunk.Part {
	if !share {
		return parts
	}

	shared := s.store.SharedCopies(parts)
	return slices.DeleteFunc(slices.Clone(parts), func(part chunk.Part) bool {
		_, isShared := shared[part]
		return isShared
	})
}

// A futileRestore records that no member could supply the lost records of a chunk during a stream.
type futileRestore struct {
	stream wire.Stream
	ref    chunk.Ref
	lost   map[chunk.Seq]uint64 // see store.Lost
	err    error
}

// restoreForPull restores the lost records of a chunk before a member pulls it, which blocks no writes yet. That member
// may have them. An attempt asks for all lost parts, and a chunk can take hundreds of pulls. So an attempt that has found
// nothing is not repeated for the next pull.
func (c *copyset) restoreForPull(ctx context.Context, to chunk.ChunkserverID, stream wire.Stream, ref chunk.Ref) (repairOutcomes, error) {
	lost, err := c.server.store.Lost(ref)
	if err != nil || len(lost.Parts) == 0 {
		return make(repairOutcomes), err
	}
	c.mu.Lock()
	last := c.futile[to]
	c.mu.Unlock()
	if last.stream == stream && last.ref == ref && maps.Equal(last.lost, lost.Parts) {
		return repairOutcomes{lostRecordsOf(ref): last.err}, nil
	}

	err = c.restore(ctx, ref)
	if !errors.Is(err, chunk.ErrDamaged) {
		return make(repairOutcomes), err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.futile[to] = futileRestore{stream, ref, lost.Parts, err}
	return repairOutcomes{lostRecordsOf(ref): err}, nil
}

// readCopy returns the copy that makes a member's part identical to the local one.
func (s *Server) readCopy(ctx context.Context, differ comparing, part *wire.Pull, req *wire.PullAll, repairs repairOutcomes) (c chunk.Copy, err error) {
	err = s.continueRepair(ctx, repairs, func() (err error) {
		c, _, err = differ(part.Part, part.Has)
		return err
	})
	if errors.Is(err, chunk.ErrDamaged) && req.Salvage {
		c, _, err = s.store.Remains(part.Part, part.Has)
		return c, err
	}
	if err != nil || !req.Share {
		return c, err
	}
	c.Shared, err = s.store.Shared(part.Part)
	omit(&c, c.SharedBlocks())
	return c, err
}

// omit removes blocks from the content of c, in place.
func omit(c *chunk.Copy, blocks uint64) {
	if c.Sent&blocks == 0 {
		return
	}
	sums, content := c.Sums[:0], c.Content[:0]
	for i, m := 0, c.Sent; m != 0; i, m = i+1, m&(m-1) {
		if m&-m&blocks == 0 {
			sums, content = append(sums, c.Sums[i]), append(content, c.Content[i*chunk.BlockSize:][:chunk.BlockSize]...)
		}
	}
	c.Sent, c.Sums, c.Content = c.Sent&^blocks, sums, content
}

// comparing computes the difference between a local part and another replica's, like
// [store.Store.Differ].
type comparing func(of chunk.Part, theirs chunk.Outline) (chunk.Copy, bool, error)

// pulled handles a member's report that it has pulled everything.
func (s *Server) pulled(from chunk.ChunkserverID, req wire.Pulled) (none struct{}, err error) {
	c := s.known(req.Copyset)
	if c == nil {
		return none, chunk.ErrNotReady
	}
	return none, c.decide(func(t replica.Ticket) replica.Event {
		return replica.Need{Ticket: t, Epoch: req.Epoch, Chunkserver: from, Round: req.Round}
	})
}
