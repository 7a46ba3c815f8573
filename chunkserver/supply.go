package chunkserver

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/bits"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// compareCost is the cost of comparing one block, in bytes of the resync rate limit.
const compareCost = 256

// peerTimeout bounds the wait for a peer's reply.
const peerTimeout = 10 * time.Second

// survey lists chunks for a syncing or out member. It reflects at least every operation ordered
// before the member joined its stream.
func (s *Server) survey(ctx context.Context, from chunk.ChunkserverID, req wire.Survey) ([]chunk.Survey, error) {
	c := s.known(req.Copyset)
	if c == nil {
		return nil, chunk.ErrNotReady
	}
	if err := c.awaitVisible(ctx, req.Epoch); err != nil {
		return nil, err
	}
	c.purges.surveyed(from, req)
	return s.store.Survey(req.Copyset, req.After, surveyed, req.Trusted)
}

// maxBitmaps is the maximum number of parts in one wire.DataBlocks request.
const maxBitmaps = 1024

// dataBlocks reports to an out member which blocks of some parts are still live.
func (s *Server) dataBlocks(_ context.Context, req wire.DataBlocks) (bitmaps []uint64, err error) {
	if len(req.Parts) > maxBitmaps {
		return nil, fmt.Errorf("%w: request for %d parts exceeds the limit of %d", chunk.ErrInvalid, len(req.Parts), maxBitmaps)
	}
	c := s.known(req.Copyset)
	if c == nil {
		return nil, chunk.ErrNotReady
	}
	bitmaps = make([]uint64, len(req.Parts))
	for i, part := range req.Parts {
		if bitmaps[i], err = s.store.DataBlocks(part); err != nil {
			return nil, err
		}
	}
	// Check the epoch last: a deposed primary may have dropped its replica during the loop.
	return bitmaps, c.check(req.Epoch)
}

// awaitVisible waits until the current history is visible in the store.
func (c *copyset) awaitVisible(ctx context.Context, epoch chunk.Epoch) error {
	settled := make(chan error, 1)
	c.request(func(t replica.Ticket) replica.Event {
		return replica.Settle{Ticket: t, Epoch: epoch}
	}, func(r replica.Reply) { settled <- r.Err })
	select {
	case err := <-settled:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// comparing computes the difference between a local part and another replica's, like
// [store.Store.Differ].
type comparing func(of chunk.Part, theirs chunk.Outline) (chunk.Copy, bool, error)

// supply sends a part to the member that pulls it. Writes to the part are blocked while it is read.
func (s *Server) supply(r *wire.Request, from chunk.ChunkserverID, compare comparing) {
	req, err := wire.ParsePull(r.Payload)
	c := s.targetCopyset(r, req.Copyset, err)
	if c == nil {
		return
	}
	r.Go(func(ctx context.Context) {
		n, err := c.supply(ctx, from, &req, compare)
		if err != nil {
			r.Refuse(err)
			return
		}
		r.Reply(binary.LittleEndian.AppendUint32(nil, uint32(n)), nil)
	})
}

func (c *copyset) supply(ctx context.Context, to chunk.ChunkserverID, req *wire.Pull, compare comparing) (sent int, err error) {
	defer c.purges.pulling(to, req.Stream)()
	s := c.server
	if err := s.pace.wait(ctx, compareCost*bits.OnesCount64(req.Has.Data)); err != nil {
		return 0, err
	}
	held := make(chan error, 1)
	ticket := c.request(func(t replica.Ticket) replica.Event {
		return replica.Hold{Ticket: t, Epoch: req.Epoch, Chunkserver: to, Round: req.Round, Ref: req.Part.Ref, Off: req.Part.Off(), Len: chunk.PartSize}
	}, func(r replica.Reply) { held <- r.Err })
	select {
	case err := <-held: // when earlier entries are durable, or the epoch ends
		if err != nil {
			return 0, err
		}
	case <-s.ctx.Done(): // the copyset may never reply
		return 0, chunk.ErrStopped
	}
	release := replica.Release{Ticket: ticket}
	var differs chunk.Copy
	err = s.withRepair(ctx, func() (err error) {
		var differ bool
		if differs, differ, err = compare(req.Part, req.Has); differ && err == nil {
			release.Copy = &differs
		}
		return err
	})
	if stepErr := c.step(release); err == nil {
		err = stepErr
	}
	if err != nil || release.Copy == nil {
		return 0, err
	}
	s.supplied.Add(uint64(len(differs.Content)))
	return max(1, len(differs.Content)), s.pace.wait(ctx, len(differs.Content))
}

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
