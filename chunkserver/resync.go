package chunkserver

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/resync"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// maxPulling is the maximum number of concurrent resyncs on this chunkserver. It applies
	// separately to each urgency, so that no resync waits for less urgent ones.
	maxPulling = 4
	// surveyed is the number of chunks per survey batch.
	surveyed = 256
)

// pull resyncs a local replica, as a resync.Attempt directs. Concurrent writes arrive on the same
// stream as the copied parts. A pull belongs to one stream, and a new stream starts a new pull.
type pull struct {
	copyset *copyset
	primary chunk.ChunkserverID
	stream  wire.Stream
	urgency urgency
	cancel  context.CancelFunc

	mu     sync.Mutex
	wanted map[chunk.Part]chan stored // by the first part of each expected message; capacity 1
	purged map[chunk.Ref]bool         // chunks purged since the last forwardPurges
}

// follow starts a pull if the core is on a new stream, and cancels that of an older stream. mu must
// be held.
func (c *copyset) follow() {
	primary, epoch, round, ok := c.core.Pulling()
	stream := wire.Stream{Copyset: c.id, Epoch: epoch, Round: round}
	if c.pull != nil && (!ok || c.pull.stream != stream) {
		c.pull.cancel()
		c.pull = nil
	}
	if !ok || c.pull != nil {
		return
	}
	ctx, cancel := context.WithCancel(c.server.ctx)
	config := c.core.Config()
	p := &pull{
		copyset: c, primary: primary, stream: stream, urgency: urgencyOf(&config), cancel: cancel,
		wanted: make(map[chunk.Part]chan stored), purged: make(map[chunk.Ref]bool),
	}
	c.pull = p
	c.server.running.Go(func() {
		defer cancel()
		p.run(ctx)
	})
}

// run retries until the resync succeeds or ctx is canceled. It yields its slot between attempts, so
// that one blocked copyset does not starve the others.
func (p *pull) run(ctx context.Context) {
	s := p.copyset.server
	if _, distrusted := s.store.Baseline(p.stream.Copyset); distrusted {
		s.log.Info("the replica may differ in more than the writes that it missed: comparing all digests", "copyset", p.stream.Copyset)
	}

	slots := s.pulling[p.urgency]
	delays := sleep.Backoff{Min: minBackoff, Max: maxBackoff}
	for {
		if slots.Acquire(ctx, 1) != nil {
			return
		}
		err := p.try(ctx, false)
		slots.Release(1)
		switch {
		case err == nil:
			s.progress.add(0, 1)
			s.log.Info("resync complete", "copyset", p.stream.Copyset, "epoch", p.stream.Epoch)
			return
		case ctx.Err() != nil:
			return
		}
		s.log.Info("resync failed, retrying", "copyset", p.stream.Copyset, "primary", p.primary, "err", err)
		sleep.For(ctx, delays.Next())
	}
}

// try makes one attempt to resync the replica or, if out is set, to free space for a resync. No
// task is running when it returns.
func (p *pull) try(ctx context.Context, out bool) error {
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answers := make(chan resync.Answer)
	baseline, distrusted := p.copyset.server.store.Baseline(p.stream.Copyset)
	if baseline != 0 {
		if err := p.awaitRescue(ctx); err != nil {
			return fmt.Errorf("offer blocks to the primary: %w", err)
		}
	}

	attempt, tasks := resync.Start(resync.Options{Trusted: baseline, Distrusted: distrusted, Out: out})
	for inFlight := 0; ; inFlight-- {
		inFlight += len(tasks)
		for _, task := range tasks {
			running.Go(func() {
				answer := p.do(ctx, task)
				select {
				case answers <- answer:
				case <-ctx.Done():
				}
			})
		}
		if inFlight == 0 {
			return nil
		}
		select {
		case answer := <-answers:
			p.forwardPurges(attempt)
			var err error
			if tasks, err = attempt.Step(answer); err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// do executes one task of an attempt.
func (p *pull) do(ctx context.Context, task resync.Task) resync.Answer {
	answer := resync.Answer{Task: task}
	switch t := task.(type) {
	case resync.Changes:
		answer.Changed, answer.Err = p.changes(ctx, t)
	case resync.Inspect:
		answer.Chunks, answer.Err = p.inspect(ctx, t)
	case resync.Pull:
		answer.Err = p.parts(ctx, t)
	case resync.Survey:
		answer.Chunks, answer.Err = p.survey(ctx, t)
	case resync.Claim:
		answer.Err = p.copyset.reserveSpace(t)
	case resync.Shed:
		answer.Err = p.shed(ctx, t)
	case resync.Finish:
		answer.Err = p.finish(ctx)
	}
	return answer
}

// finish ends the replica's gap, if it has one, and tells the primary that the replica is complete.
func (p *pull) finish(ctx context.Context) error {
	s := p.copyset.server
	s.room.Release(p.stream.Copyset)
	baseline, _ := s.store.Baseline(p.stream.Copyset)
	if err := p.copyset.reportResync(ctx, baseline == 0); err != nil {
		return err
	}
	err := p.copyset.decide(func(t replica.Ticket) replica.Event {
		return replica.Complete{Ticket: t, Epoch: p.stream.Epoch, Round: p.stream.Round}
	})
	if err != nil {
		return err
	}
	return s.callPeer(ctx, p.primary, wire.KindPulled, wire.Pulled{Stream: p.stream}, nil)
}

// changes fetches the next changed chunks from the primary or the local store.
func (p *pull) changes(ctx context.Context, t resync.Changes) (_ []chunk.Ref, err error) {
	s, req := p.copyset.server, wire.Survey{Stream: p.stream, After: t.After, Trusted: t.Trusted}
	var changed wire.Changed
	if t.Here {
		changed, err = s.changes(ctx, req)
	} else {
		err = s.callPeer(ctx, p.primary, wire.KindChanges, req, &changed)
	}
	if err == nil && changed.Untracked {
		err = resync.ErrUntracked
	}
	return changed.Chunks, err
}

// inspect surveys the given chunks on the primary or in the local store.
func (p *pull) inspect(ctx context.Context, t resync.Inspect) (chunks []chunk.Survey, err error) {
	s := p.copyset.server
	if t.Here {
		if err := p.copyset.awaitVisible(ctx, p.stream.Epoch); err != nil {
			return nil, err
		}
		return s.store.SurveyChunks(t.Refs, t.Trusted)
	}
	err = s.callPeer(ctx, p.primary, wire.KindInspect, wire.Inspect{Stream: p.stream, Chunks: t.Refs, Trusted: t.Trusted}, &chunks)
	same := func(c chunk.Survey, ref chunk.Ref) bool { return c.Ref == ref }
	if n := len(chunks); err == nil && (n == 0 || n > len(t.Refs) || !slices.EqualFunc(chunks, t.Refs[:n], same)) {
		err = fmt.Errorf("%w: the primary surveyed other chunks than requested", chunk.ErrInvalid)
	}
	return chunks, err
}

// survey fetches the next chunks from the primary or the local store.
func (p *pull) survey(ctx context.Context, t resync.Survey) (chunks []chunk.Survey, err error) {
	if !t.Here {
		req := wire.Survey{Stream: p.stream, After: t.After, Trusted: t.Trusted}
		if err = p.copyset.server.callPeer(ctx, p.primary, wire.KindSurvey, req, &chunks); err != nil {
			err = fmt.Errorf("survey the primary: %w", err)
		}
		return chunks, err
	}
	if err := p.copyset.awaitVisible(ctx, p.stream.Epoch); err != nil {
		return nil, err
	}
	return p.copyset.server.store.Survey(p.stream.Copyset, t.After, surveyed, t.Trusted)
}

// shed frees the blocks of an out replica that the primary no longer has. It never frees a
// live block, which would have to be copied again and might be the last intact one.
func (p *pull) shed(ctx context.Context, t resync.Shed) error {
	s := p.copyset.server
	shed := replica.Shed{Epoch: p.stream.Epoch, Parts: slices.Clip(t.Parts), Keep: make(map[chunk.Part]uint64)}
	for parts := range slices.Chunk(t.Shrunk, maxBitmaps) {
		var live []uint64
		err := s.callPeer(ctx, p.primary, wire.KindDataBlocks, wire.DataBlocks{Stream: p.stream, Parts: parts}, &live)
		if err != nil {
			return fmt.Errorf("query the primary's live blocks: %w", err)
		}
		if len(live) != len(parts) {
			return fmt.Errorf("%w: the primary returned %d bitmaps for %d parts", chunk.ErrInvalid, len(live), len(parts))
		}
		for i, part := range parts {
			ours, err := s.store.DataBlocks(part)
			if _, lost := lostRecord(err); lost {
				continue // Reclaim frees its blocks
			} else if err != nil {
				return err
			}
			shed.Parts, shed.Keep[part] = append(shed.Parts, part), ours&live[i]
		}
	}
	return p.copyset.decide(func(ticket replica.Ticket) replica.Event {
		shed.Ticket = ticket
		return shed
	})
}

// journaled records the purges among entries received on the stream.
func (p *pull) journaled(entries []chunk.Entry) {
	if p == nil {
		return
	}
	for i := range entries {
		if op := &entries[i].Op; op.Kind == chunk.OpPurge {
			p.mu.Lock()
			p.purged[op.Ref] = true
			p.mu.Unlock()
		}
	}
}

// forwardPurges passes the recorded purges to the attempt.
func (p *pull) forwardPurges(attempt *resync.Attempt) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for ref := range p.purged {
		attempt.Purged(ref)
	}
	clear(p.purged)
}

// callPeer sends a JSON request to another chunkserver.
func (s *Server) callPeer(ctx context.Context, id chunk.ChunkserverID, kind wire.Kind, req, resp any) error {
	conn := s.link(id)
	if conn == nil {
		return fmt.Errorf("%w: no connection to chunkserver %d", wire.ErrUnavailable, id)
	}
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	return wire.Ask(ctx, conn, kind, req, resp)
}
