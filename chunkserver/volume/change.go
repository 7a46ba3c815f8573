package volume

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// A change is a write, zero or discard in progress.
type change struct {
	volume   *Volume
	off, end uint64
	src      []byte // nil for zeros

	mu      sync.Mutex
	unknown []chunkRequest // the barriers of the pieces that have failed, but may still be applied
	refused []piece        // the pieces that are undone for lack of space
	refusal error          // nil unless there are any
}

// change writes src, or zeros if src is nil, to the bytes from off to end, in the pieces that
// split yields. It ends the request that begin registered.
func (v *Volume) change(ctx context.Context, off, end uint64, split func(l chunk.Layout, off, end uint64) iter.Seq[piece], src []byte) error {
	defer v.requests.end()
	if v.readOnly {
		return wire.ErrReadOnly
	}
	if off == end {
		return nil
	}
	c := &change{volume: v, off: off, end: end, src: src}
	var pieces iter.Seq[piece]
	_, isSingle := single(v.volume.Layout, off, end)
	if singleWrite := isSingle && src != nil; !singleWrite || straddles(off, end) {
		pieces = split(v.volume.Layout, off, end)
	}
	if err := c.attempt(ctx, pieces); err != nil || c.refusal == nil {
		return err
	}
	return v.retryRefused(ctx, c)
}

// attempt locks the blocks of the change and applies some pieces. If pieces is nil, the change is a write of one piece.
// A lack of space is no error, but sets c.refusal.
func (c *change) attempt(ctx context.Context, pieces iter.Seq[piece]) error {
	v := c.volume
	claim, err := v.locks.lock(ctx, c.off/chunk.BlockSize, (c.end-1)/chunk.BlockSize)
	if err != nil {
		return err
	}
	if err := c.checkHeader(ctx); err != nil {
		v.locks.unlock(claim)
		return err
	}

	began := v.enter(c.off, c.end)
	switch {
	case c.src == nil:
		err = c.trim(ctx, pieces)
	case pieces == nil:
		only, _ := single(v.volume.Layout, c.off, c.end)
		err = c.apply(ctx, only)
	default:
		err = c.applyEach(ctx, pieces)
	}
	if len(c.unknown) == 0 {
		v.leave(claim, began).wait(ctx)
		return err
	}
	v.requests.extend()
	v.session.run.Go(func() {
		for i := range c.unknown {
			v.resolve(&c.unknown[i])
		}
		v.leave(claim, began)
		v.requests.end()
	})
	return err
}

// applyEach applies pieces in parallel.
func (c *change) applyEach(ctx context.Context, pieces iter.Seq[piece]) error {
	return each(pieces, func(p piece) error { return c.apply(ctx, p) })
}

// apply applies one piece. Once a piece is refused for lack of space, it only adds the others to c.refused.
func (c *change) apply(ctx context.Context, p piece) error {
	if c.postpone(p, nil) {
		return nil
	}
	op, err := c.volume.operation(ctx, p, c.src)
	if err != nil {
		return err
	}
	e := c.volume.newRequest(wire.KindSubmit, op.Ref.Index, 0, 0, op)
	_, err = e.run(ctx)
	switch {
	case e.unknown:
		c.mu.Lock()
		defer c.mu.Unlock()
		c.unknown = append(c.unknown, e.barrier())
	case errors.Is(err, chunk.ErrNoSpace):
		c.postpone(p, err)
		return nil
	}
	return err
}

// postpone adds a piece to c.refused, and reports true, if it or an earlier one has met a refusal.
func (c *change) postpone(p piece, refusal error) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.refusal = cmp.Or(c.refusal, refusal)
	if c.refusal != nil {
		c.refused = append(c.refused, p)
	}
	return c.refusal != nil
}

// enter registers a change whose blocks are locked. The caller must call leave.
func (v *Volume) enter(off, end uint64) (began chunk.Seq) {
	if known := v.data.latest.Load(); known != nil {
		known.change(v.volume.Layout.Span(off, end))
	}
	return v.attachment.begin()
}

// leave unlocks a change that can no longer be applied. If it returns a hush, the change must
// not be acknowledged before that ends.
func (v *Volume) leave(claim *claim, began chunk.Seq) *hush {
	defer v.locks.unlock(claim)
	return v.attachment.complete(began)
}

// operation returns the operation that writes a piece's part of src. For a partial block it
// reads the rest first. The token is added on each attempt.
func (v *Volume) operation(ctx context.Context, p piece, src []byte) (*chunk.Op, error) {
	off, n := p.blocks()
	op := &chunk.Op{Kind: chunk.OpWrite, Ref: chunk.Ref{Volume: v.volume.ID, Index: p.index}, Off: off, Len: n}
	switch {
	case !p.whole():
		block, err := v.fetch(ctx, p.index, off, n)
		if err != nil {
			return nil, err
		}
		part := block[p.in-off:][:p.n]
		if src == nil {
			clear(part)
		} else {
			copy(part, src[p.at:])
		}
		op.Data = block
	case src == nil:
		op.Kind = chunk.OpZero
	default:
		op.Data = src[p.at:][:p.n]
	}
	if op.Kind == chunk.OpWrite {
		op.Sums = chunk.Checksums(make([]uint32, 0, n/chunk.BlockSize), op.Data)
	}
	return op, nil
}
