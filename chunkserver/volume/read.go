package volume

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// maxExtentPieces bounds the per-chunk queries in one call to Extents.
const maxExtentPieces = 64

// Extent is a run of bytes that either hold data or read as zeros.
type Extent struct {
	Len  uint64 // at least 1
	Data bool
}

// Read returns the n bytes at off. The caller may recycle the result with buffer.Give.
func (v *Volume) Read(ctx context.Context, off, n uint64) ([]byte, error) {
	end, err := v.begin(off, n)
	if err != nil {
		return nil, fmt.Errorf("read %d bytes at %d: %w", n, off, err)
	}
	defer v.requests.end()
	defer v.beginRead(ctx, int(n)).end()
	var data []byte
	if only, ok := single(v.volume.Layout, off, end); ok {
		data, err = v.fetch(ctx, only.index, only.in, only.n)
	} else {
		data = buffer.Take(int(n))
		err = each(split(v.volume.Layout, off, off, end, chunk.MaxOp), func(p piece) error {
			return v.read(ctx, p, data[p.at:][:p.n])
		})
	}
	if err != nil {
		return nil, fmt.Errorf("read %d bytes at %d: %w", n, off, err)
	}
	return data, nil
}

// read fills dst, which is as long as the piece.
func (v *Volume) read(ctx context.Context, p piece, dst []byte) error {
	off, n := p.blocks()
	blocks, err := v.fetch(ctx, p.index, off, n)
	if err != nil {
		return err
	}
	copy(dst, blocks[p.in-off:])
	buffer.Give(blocks)
	return nil
}

// fetch reads whole blocks of a chunk into memory from package buffer.
func (v *Volume) fetch(ctx context.Context, index, off, n uint32) ([]byte, error) {
	if v.data.lacks(index) {
		zeros := buffer.Take(int(n))
		clear(zeros)
		return zeros, v.vouch(ctx, index)
	}
	blocks, err := v.ask(ctx, wire.KindRead, index, off, n)
	return v.whole(index, n, blocks, err)
}

// whole checks that a reply has the n bytes that were requested.
func (v *Volume) whole(index, n uint32, blocks []byte, err error) ([]byte, error) {
	if err == nil && len(blocks) != int(n) {
		err = fmt.Errorf("chunk %d/%d: asked for %d bytes and got %d", v.volume.ID, index, n, len(blocks))
	}
	if err != nil {
		return nil, err
	}
	return blocks, nil
}

// ask sends a read or extents request for blocks of a chunk, in the newest view.
func (v *Volume) ask(ctx context.Context, kind wire.Kind, index, off, n uint32) ([]byte, error) {
	e := v.newRequest(kind, index, off, n, nil)
	reply, err := e.run(ctx)
	if err == nil {
		err = v.confirm(ctx)
	}
	return reply, err
}

// confirm returns an error unless a completed read is valid.
func (v *Volume) confirm(ctx context.Context) error {
	if v.readOnly && v.attachment.id != 0 { // once the attachment ends, a snapshot may be purged
		return v.session.confirm(ctx, v.attachment)
	}
	return v.attachment.err()
}

// vouched reports whether confirm would not have to wait.
func (v *Volume) vouched() bool {
	if !v.readOnly || v.attachment.id == 0 {
		return true
	}
	leased, _ := v.session.leased()
	return leased
}

// Extents reports where the n bytes at off hold data, in order and without gaps. It may stop
// early, after at least one extent. The caller needs only the first limit extents.
func (v *Volume) Extents(ctx context.Context, off, n uint64, limit int) ([]Extent, error) {
	return v.data.Extents(ctx, off, n, limit)
}

// look queries each chunk of a range, or of a prefix of it. That is cheaper for a short range.
// It cannot compare, so it reports bytes that hold data on either side.
func (d *Diff) look(ctx context.Context, off, end uint64) ([]Extent, error) {
	var (
		mu     sync.Mutex
		pieces []piece
		found  = make(map[piece][]wire.Extent)
	)
	for p := range split(d.of.volume.Layout, off, off, end, chunk.Size) {
		pieces = append(pieces, p)
		if len(pieces) == maxExtentPieces {
			break
		}
	}
	err := each(slices.Values(pieces), func(p piece) error {
		extents, err := d.of.extentsOf(ctx, p)
		if err != nil {
			return err
		}
		if d.base != nil {
			others, err := d.base.extentsOf(ctx, p)
			if err != nil {
				return err
			}
			extents = either(extents, others)
		}
		mu.Lock()
		defer mu.Unlock()
		found[p] = extents
		return nil
	})
	if err != nil {
		return nil, err
	}
	var extents []Extent
	for _, p := range pieces {
		extents = appendExtents(extents, p, found[p])
	}
	return extents, nil
}

// extentsOf queries the extents of a piece's blocks.
func (v *Volume) extentsOf(ctx context.Context, p piece) ([]wire.Extent, error) {
	in, n := p.blocks()
	reply, err := v.ask(ctx, wire.KindExtents, p.index, in, n)
	if err != nil {
		return nil, err
	}
	return wire.ParseExtents(reply, n)
}

// either returns the union of two extent lists for the same range.
func either(a, b []wire.Extent) (both []wire.Extent) {
	for len(a) > 0 && len(b) > 0 {
		n := min(a[0].Len, b[0].Len)
		both = append(both, wire.Extent{Len: n, Data: a[0].Data || b[0].Data})
		a[0].Len -= n
		if a[0].Len == 0 {
			a = a[1:]
		}
		b[0].Len -= n
		if b[0].Len == 0 {
			b = b[1:]
		}
	}
	return both
}

// appendExtents appends the extents of a piece's blocks, clipped to the piece.
func appendExtents(to []Extent, p piece, blocks []wire.Extent) []Extent {
	at, _ := p.blocks()
	for _, e := range blocks {
		from, end := max(at, p.in), min(at+e.Len, p.in+p.n)
		at += e.Len
		switch {
		case from >= end:
		case len(to) > 0 && to[len(to)-1].Data == e.Data:
			to[len(to)-1].Len += uint64(end - from)
		default:
			to = append(to, Extent{uint64(end - from), e.Data})
		}
	}
	return to
}
