package chunkserver

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/resync"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/sleep"
)

// In-sync members look at each other's replicas to restore lost index records (restore.go) and to
// compare digests (compare.go). Writes continue meanwhile, so the two are at different LSNs. The
// caller therefore watches its own history from before its request until it has passed the callee's
// state. Whatever no operation in that window has touched is equal on both.
//
// A secondary asks only the primary. A serving primary has verified the history of every in-sync
// member, so each pair that talks has one history.

// A watch records the operations of a copyset on some chunks. copyset.mu guards changes.
type watch struct {
	wire.Peek
	wanted  func(chunk.Ref) bool
	changes map[chunk.Ref]*change
}

// A change summarizes the operations on a chunk.
type change struct {
	written  map[chunk.Part]writtenBlocks
	reshaped bool // by a purge or flatten, which can affect any block
}

// writtenBlocks holds the last operation on some blocks of a part.
type writtenBlocks struct{ data, zero uint64 }

// journaled records entries that the local history has accepted.
func (w *watch) journaled(entries []chunk.Entry) {
	for i := range entries {
		op := &entries[i].Op
		if op.Kind == chunk.OpFence || !w.wanted(op.Ref) {
			continue
		}
		if w.changes[op.Ref] == nil {
			w.changes[op.Ref] = &change{written: make(map[chunk.Part]writtenBlocks)}
		}
		w.changes[op.Ref].add(op)
	}
}

func (c *change) add(op *chunk.Op) {
	if op.Kind != chunk.OpWrite && op.Kind != chunk.OpZero {
		c.reshaped = true
		return
	}
	for off, end := op.Off, op.Off+op.Len; off < end; {
		part := chunk.Part{Ref: op.Ref, Seq: op.Token.Seq, Part: uint8(off / chunk.PartSize)}
		n := min(end, part.Off()+chunk.PartSize) - off
		blocks := (uint64(1)<<(n/chunk.BlockSize) - 1) << ((off - part.Off()) / chunk.BlockSize)
		was := c.written[part]
		if op.Kind == chunk.OpWrite {
			c.written[part] = writtenBlocks{was.data | blocks, was.zero &^ blocks}
		} else {
			c.written[part] = writtenBlocks{was.data &^ blocks, was.zero | blocks}
		}
		off += n
	}
}

// errNotInSync means that a member cannot peek, or be peeked at, in its present state.
var errNotInSync = fmt.Errorf("%w: the replica is not in sync", chunk.ErrNotReady)

// inSyncEpoch returns the epoch in which this member is the serving primary or an in-sync secondary, or
// 0.
func (c *copyset) inSyncEpoch() chunk.Epoch {
	return chunk.Epoch(max(c.serving.Load(), c.following.Load()))
}

// watch starts a watch, and waits until all earlier operations are visible in the store. If it
// succeeds, the caller must call unwatch.
func (c *copyset) watch(ctx context.Context, wanted func(chunk.Ref) bool) (*watch, error) {
	w := &watch{wanted: wanted, changes: make(map[chunk.Ref]*change)}
	c.mu.Lock()
	w.Copyset, w.Epoch = c.id, c.inSyncEpoch()
	w.LSN, _ = c.core.End()
	c.watches[w] = struct{}{}
	c.mu.Unlock()
	err := errNotInSync
	if w.Epoch != 0 {
		err = c.awaitVisible(ctx, w.Epoch)
	}
	if err != nil {
		c.unwatch(w)
		return nil, err
	}
	return w, nil
}

func (c *copyset) unwatch(w *watch) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.watches, w)
}

// catchUpPause is the interval at which a secondary checks whether it has received an entry.
const catchUpPause = time.Millisecond

// whenPassed calls fn, with mu held, once w has seen the operations up to lsn.
func (c *copyset) whenPassed(ctx context.Context, w *watch, lsn chunk.LSN, fn func() error) error {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	return sleep.Until(ctx, catchUpPause, func() (bool, error) { return c.ifPassed(w, lsn, fn) })
}

func (c *copyset) ifPassed(w *watch, lsn chunk.LSN, fn func() error) (passed bool, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.inSyncEpoch() != w.Epoch {
		return false, errNotInSync
	}
	if last, _ := c.core.End(); last < lsn {
		return false, nil
	}
	return true, fn()
}

// partners returns the members in the given state that this member may peek at.
func (c *copyset) partners(state chunk.MemberState) (ids []chunk.ChunkserverID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	config, self := c.core.Config(), c.server.id
	for _, m := range config.Members {
		if m.State == state && m.Chunkserver != self && (config.Primary == self || config.Primary == m.Chunkserver) {
			ids = append(ids, m.Chunkserver)
		}
	}
	return ids
}

// peeked calls read for a peer. The store then reflects at least the operations up to req.LSN, and
// none after the result.
func (s *Server) peeked(ctx context.Context, req wire.Peek, read func() error) (until chunk.LSN, err error) {
	c := s.known(req.Copyset)
	if c == nil {
		return 0, chunk.ErrNotReady
	}
	last, err := c.vouch(req)
	if err != nil {
		return 0, err
	}
	if last < req.LSN {
		return 0, fmt.Errorf("%w: the history ends at %d, before %d", chunk.ErrNotReady, last, req.LSN)
	}
	if err := c.awaitVisible(ctx, req.Epoch); err != nil {
		return 0, err
	}
	if err := read(); err != nil {
		return 0, err
	}
	return c.vouch(req)
}

// vouch returns the end of the history, or an error unless the local replica is in sync in the epoch of req.
func (c *copyset) vouch(req wire.Peek) (last chunk.LSN, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if req.Epoch == 0 || c.inSyncEpoch() != req.Epoch {
		return 0, errNotInSync
	}

	last, _ = c.core.End()
	return last, nil
}

// peekedChunks is the number of chunks in a reply to wire.PeekLayers.
const peekedChunks = 64

// peekLayers lists layers for another member.
func (s *Server) peekLayers(ctx context.Context, req wire.PeekLayers) (reply wire.PeekedLayers, err error) {
	var first chunk.Ref
	if len(req.Chunks) > 0 {
		first = req.Chunks[0]
	}
	if c := s.known(req.Copyset); c != nil && len(req.Chunks) == 1 && c.serving.Load() != 0 {
		// The caller asks no other member, so the primary first gets what the others have.
		if err := c.restore(ctx, first); err != nil && !errors.Is(err, chunk.ErrDamaged) {
			return reply, err
		}
	}
	reply.Until, err = s.peeked(ctx, req.Peek, func() (err error) {
		if reply.Chunks, err = s.layers(&req); err != nil || len(req.Chunks) != 1 {
			return err
		}
		lost, err := s.store.Lost(first)
		reply.LostAt = lost.At
		return err
	})
	return reply, err
}

// layers returns the local reply to req.
func (s *Server) layers(req *wire.PeekLayers) (chunks []chunk.Survey, err error) {
	if len(req.Chunks) > 0 {
		chunks, err = s.store.SurveyChunks(req.Chunks[:min(len(req.Chunks), peekedChunks)], math.MaxUint64)
	} else {
		chunks, err = s.store.Survey(req.Copyset, req.After, peekedChunks, math.MaxUint64)
	}
	return fitFrame(chunks), err
}

// peekParts sends parts to another member.
func (s *Server) peekParts(r *wire.Request) {
	var req wire.PeekParts
	_, err := r.Decode(s.ctx, &req)
	if err == nil && len(req.Parts) == 0 {
		err = fmt.Errorf("%w: request for no parts", chunk.ErrInvalid)
	}
	if err != nil {
		r.Refuse(err)
		return
	}
	r.Go(func(ctx context.Context) {
		var reply wire.PeekedParts
		until, err := s.peeked(ctx, req.Peek, func() (err error) {
			reply.Copies, err = s.copiesOf(req.Parts[:min(len(req.Parts), resync.MaxPullParts)], req.Share)
			return err
		})
		if err != nil {
			r.Refuse(err)
			return
		}
		reply.Until = until
		r.Reply(nil, reply.Append(nil))
	})
}

// copiesOf returns all that is known of the first few parts. The receiver repairs corrupt blocks
// itself.
func (s *Server) copiesOf(parts []chunk.Part, share bool) (copies []chunk.Copy, err error) {
	for bytes := 0; len(copies) < len(parts) && bytes < resync.MaxPullBytes; {
		part := parts[len(copies)]
		if part.Part >= chunk.Parts {
			return nil, fmt.Errorf("%w: part %d is outside the chunk", chunk.ErrInvalid, part.Part)
		}
		c, _, err := s.store.Remains(part, chunk.Outline{})
		if err == nil && share && c.Lost == 0 {
			c.Shared, err = s.store.Shared(part)
			omit(&c, c.SharedBlocks())
		}
		if err != nil {
			return nil, err
		}
		copies, bytes = append(copies, c), bytes+c.EncodedLen()
	}
	return copies, nil
}

// lostRecord returns the store's error for a lost index record, if err is one.
func lostRecord(err error) (*store.LostError, bool) { return errors.AsType[*store.LostError](err) }
