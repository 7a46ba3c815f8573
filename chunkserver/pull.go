package chunkserver

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/resync"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/sleep"
)

// stored is the result of storing one message of copies.
type stored struct {
	parts int
	err   error
}

// parts makes parts of one chunk identical to the primary's, and waits until that is durable. The
// primary may need several requests for them.
func (p *pull) parts(ctx context.Context, t resync.Pull) error {
	s := p.copyset.server
	done := s.pace.pulling()
	cost, sent, load := 0, 0, 0.0
	var resume time.Time // when both machines' networks allow the next pull
	req, err := p.outline(t)
	for i := range req.Parts {
		cost += compareCost * bits.OnesCount64(req.Parts[i].Has.Data)
	}
	for err == nil && len(req.Parts) > 0 {
		var reply wire.PulledAll
		if reply, err = p.pullSome(ctx, &req); err == nil {
			req.Parts, sent, load = req.Parts[reply.Parts:], sent+reply.Bytes, reply.Load
			resume = time.Now().Add(max(reply.Pause, p.copyset.networkPause(p.primary, 0, reply.Bytes), time.Until(resume)))
		}
	}
	done(cost + sent)
	if err != nil || t.Again && sent == 0 {
		return err
	}
	if err := s.pace.pulled(ctx, p.urgency, cost+sent, load); err != nil {
		return err
	}
	return sleep.For(ctx, time.Until(resume))
}

// outline returns the request for a task, which describes the local versions of its parts. Writes
// may change them afterward, but then change the primary's in the same way.
func (p *pull) outline(t resync.Pull) (wire.PullAll, error) {
	s := p.copyset.server
	// Salvage accepts a loss. Otherwise one corrupt block would prevent any new replica.
	req := wire.PullAll{Share: t.Share, Salvage: true}
	var shared map[chunk.Part]chunk.Copy
	if t.Share {
		shared = s.store.SharedCopies(t.Parts)
	}

	for _, part := range t.Parts {
		// After an interruption, each clone would read the same blocks. The primary sends only references for those anyway.
		if _, isShared := shared[part]; isShared {
			req.Parts = append(req.Parts, wire.Pull{Stream: p.stream, Part: part})
			continue
		}
		has, err := s.store.Outline(part)
		if err != nil {
			return req, err
		}
		req.Parts = append(req.Parts, wire.Pull{Stream: p.stream, Part: part, Has: has})
	}
	return req, nil
}

// pullSome sends one request, and waits until the parts that the primary has sent are durable.
func (p *pull) pullSome(ctx context.Context, req *wire.PullAll) (reply wire.PulledAll, err error) {
	err = p.exchange(ctx, req.Parts[0].Part, func(ctx context.Context, conn *wire.Conn) (int, error) {
		b, err := conn.Call(ctx, wire.KindPullAll, req.Append(nil), nil)
		if err == nil && (json.Unmarshal(b, &reply) != nil || reply.Parts < 1 || reply.Parts > len(req.Parts)) {
			err = fmt.Errorf("%w: malformed reply to a pull of %d parts", chunk.ErrInvalid, len(req.Parts))
		}
		return reply.Parts, err
	})
	return reply, err
}

// exchange runs call, which makes the primary send a message of copies that begins with first and
// returns their number. It then waits until they are stored. The copies arrive on the stream, on
// another connection than the reply.
func (p *pull) exchange(ctx context.Context, first chunk.Part, call func(context.Context, *wire.Conn) (int, error)) error {
	conn := p.copyset.server.link(p.primary)
	if conn == nil {
		return fmt.Errorf("%w: no connection to chunkserver %d", wire.ErrUnavailable, p.primary)
	}
	result := p.want(first)
	defer p.forget(first)
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	n, err := call(ctx, conn)
	if err != nil || n == 0 {
		return err
	}
	select {
	case r := <-result:
		if r.parts != n { // a late message for an earlier attempt
			return fmt.Errorf("%w: received %d parts from %v on, want %d", wire.ErrUnavailable, r.parts, first, n)
		}
		return r.err
	case <-ctx.Done():
		return fmt.Errorf("%w: timed out waiting for %v from the primary: %w", wire.ErrUnavailable, first, ctx.Err())
	}
}

func (p *pull) want(first chunk.Part) <-chan stored {
	result := make(chan stored, 1)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.wanted[first] = result
	return result
}

func (p *pull) forget(first chunk.Part) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.wanted, first)
}

// stored reports the result of storing the message that begins with first.
func (p *pull) stored(first chunk.Part, r stored) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if result := p.wanted[first]; result != nil {
		result <- r
		delete(p.wanted, first)
	}
}

// install writes copies to the store. If they do not fit, those that have content are skipped and
// the pull fails. mu must be held.
func (c *copyset) install(copies []chunk.Copy) error {
	p, s, first, n := c.pull, c.server, copies[0].Part, len(copies)
	parts, bytes := slices.Clone(copies), 0
	for i := range parts {
		bytes += len(parts[i].Content)
	}
	full := s.store.Admit(bytes)
	if full != nil { // the others can only free space
		parts, bytes = slices.DeleteFunc(parts, func(part chunk.Copy) bool { return len(part.Content) > 0 }), 0
	}
	memory := copies[0].Memory // they arrived in one message
	if memory != nil {
		memory.Pin()
	}
	endCopy := s.disk.StartCopy()
	done := func(err error) {
		endCopy()
		if memory != nil && err == nil { // a failed store may still be reading it
			memory.Unpin()
		}
		p.stored(first, stored{n, errors.Join(full, err)})
	}
	if len(parts) == 0 {
		done(nil)
		return nil
	}
	s.copied.Add(uint64(bytes))
	s.room.Came(c.id, bytes)
	s.progress.add(bytes, 0)
	err := s.store.Install(s.ctx, c.id, parts, done)
	if err != nil {
		endCopy()
	}
	return err
}
