package main

import (
	"context"
	"errors"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/sleep"
)

// retry repeats do while a chunkserver is not ready.
func (c *cluster) retry(do func() error) error {
	for began := time.Now(); ; {
		err := do()
		if !errors.Is(err, chunk.ErrNotReady) || time.Since(began) > stepTimeout || sleep.For(c.ctx, 10*time.Millisecond) != nil {
			return err
		}
	}
}

// call sends a client request to the primary.
func (c *cluster) call(kind wire.Kind, head, data []byte) error {
	return c.retry(func() error {
		reply, err := c.client.Try(c.ctx, stepTimeout, kind, head, data)
		if kind == wire.KindRead && err == nil {
			buffer.Give(reply)
		}
		return err
	})
}

// A request is a client request.
type request struct {
	kind       wire.Kind
	head, data []byte
}

// send keeps depth requests in flight until it has sent n or ctx ends. Calls of next do not overlap.
func (c *cluster) send(ctx context.Context, n, depth int, next func(i int) request) error {
	g, ctx := errgroup.WithContext(ctx)
	var mu sync.Mutex
	sent := 0
	take := func() (r request, ok bool) {
		mu.Lock()
		defer mu.Unlock()
		sent++
		if sent > n || ctx.Err() != nil {
			return r, false
		}
		return next(sent - 1), true
	}
	for range depth {
		g.Go(func() error {
			for r, ok := take(); ok; r, ok = take() {
				if err := c.call(r.kind, r.head, r.data); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return g.Wait()
}

// writeRandomly writes n random blocks in the first span bytes.
func (c *cluster) writeRandomly(ctx context.Context, n, depth int, span uint64) error {
	return c.send(ctx, n, depth, func(int) request { return c.randomWrite(span) })
}

// randomWrite returns the write of a random block in the first span bytes.
func (c *cluster) randomWrite(span uint64) request {
	op := c.write(c.anyBlock(span), chunk.BlockSize)
	submit := wire.Submit{Copyset: copysetOf(op.Ref.Index), Epoch: c.epoch, Op: op}
	return request{wire.KindSubmit, submit.AppendHead(nil), op.Data}
}

// read reads size bytes of the head at each of n offsets.
func (c *cluster) read(n, size int, offset func(i int) uint64) error {
	head := []byte(chunk.NewView(volume, chunk.NewLineage(), nil).Key())
	return c.send(c.ctx, n, 32, func(i int) request {
		off := offset(i)
		index := uint32(off / chunk.Size)
		read := wire.Read{Copyset: copysetOf(index), Epoch: c.epoch, Index: index, Off: uint32(off % chunk.Size), Len: uint32(size), View: head}
		return request{kind: wire.KindRead, head: read.Append(nil)}
	})
}

// askPrimary sends a request of the leader to the primary.
func (c *cluster) askPrimary(kind wire.Kind, req, resp any) error {
	return c.retry(func() error { return wire.Ask(c.ctx, c.session(primary).conn, kind, req, resp) })
}

// purge deletes the snapshots before seq, and returns the number of chunks that this visits.
func (c *cluster) purge(seq chunk.Seq) (chunks int, err error) {
	op, ranges := c.deleteUpTo(seq)
	req := wire.Purge{Epoch: c.epoch, Volume: volume, UpTo: op.UpTo, Ranges: ranges}
	for _, view := range op.Views {
		req.Views = append(req.Views, []byte(view.Key()))
	}
	for req.Copyset < copysets {
		var done wire.Purged
		if err := c.askPrimary(wire.KindPurge, req, &done); err != nil {
			return 0, err
		}
		chunks, req.From = chunks+done.Chunks, done.Next
		if done.Next == 0 {
			req.Copyset++
		}
	}
	return chunks, nil
}

// flatten creates a clone of the volume's first snapshot, and flattens its first size bytes.
func (c *cluster) flatten(clone chunk.VolumeID, size uint64) error {
	first := chunk.NewLineage().Freeze(1)
	view := chunk.NewView(clone, first, chunk.NewView(volume, first, nil))
	for index := range uint32(size / chunk.Size) {
		req := wire.Flatten{Copyset: copysetOf(index), Epoch: c.epoch, Volume: clone, Chunks: []uint32{index}, Views: [][]byte{[]byte(view.Key())}}
		if err := c.askPrimary(wire.KindFlatten, req, nil); err != nil {
			return err
		}
	}
	return nil
}
