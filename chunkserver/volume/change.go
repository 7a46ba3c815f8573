package volume

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// change writes src, or zeros if src is nil, to the bytes from off to end, in the pieces that
// split yields. It ends the request that begin registered.
func (v *Volume) change(ctx context.Context, off, end uint64, split func(l chunk.Layout, off, end uint64) iter.Seq[piece], src []byte) error {
	if v.readOnly {
		v.requests.end()
		return wire.ErrReadOnly
	}
	if off == end {
		v.requests.end()
		return nil
	}
	claim, err := v.locks.lock(ctx, off/chunk.BlockSize, (end-1)/chunk.BlockSize)
	if err != nil {
		v.requests.end()
		return err
	}
	began := v.enter(off, end)
	var left leftovers
	if only, ok := single(v.volume.Layout, off, end); ok && !straddles(off, end) {
		err = v.changePiece(ctx, only, src, &left)
	} else {
		err = each(split(v.volume.Layout, off, end), func(p piece) error { return v.changePiece(ctx, p, src, &left) })
	}
	if len(left.ops) == 0 {
		v.leave(claim, began).wait(ctx)
		v.requests.end()
		return err
	}
	v.session.run.Go(func() {
		for _, op := range left.ops {
			v.resolve(op)
		}
		v.leave(claim, began)
		v.requests.end()
	})
	return err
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

// resolve retries an operation until its outcome is known.
func (v *Volume) resolve(op *chunk.Op) {
	for {
		_, err := v.submit(v.ctx, op)
		switch {
		case err != nil && v.ctx.Err() != nil:
			v.attachment.end(errClosed) // before a cut counts the change as complete
			return
		case !errors.Is(err, chunk.ErrNoSpace): // ErrNoSpace leaves earlier attempts unresolved
			return
		}
	}
}

// leftovers are canceled operations whose outcome is unknown.
type leftovers struct {
	mu  sync.Mutex
	ops []*chunk.Op
}

func (l *leftovers) add(op *chunk.Op) {
	op.Data = bytes.Clone(op.Data)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ops = append(l.ops, op)
}

// changePiece applies one piece of a change.
func (v *Volume) changePiece(ctx context.Context, p piece, src []byte, left *leftovers) error {
	op, err := v.operation(ctx, p, src)
	if err != nil {
		return err
	}
	unknown, err := v.submit(ctx, op)
	if unknown {
		left.add(op)
	}
	return err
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

// submit sends an operation to its copyset. unknown reports that it failed but may still be
// applied, now or later.
func (v *Volume) submit(ctx context.Context, op *chunk.Op) (unknown bool, err error) {
	e := v.newRequest(wire.KindSubmit, op.Ref.Index, 0, 0, op)
	_, err = e.run(ctx)
	return e.unknown, err
}
