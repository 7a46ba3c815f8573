package volume

import (
	"iter"
	"slices"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// width bounds the in-flight pieces of one request.
const width = 8

// piece is a contiguous part of a request within one chunk.
type piece struct {
	index uint32 // of the chunk
	in, n uint32 // offset in the chunk and length, in bytes
	at    uint64 // offset in the request, in bytes
}

// whole reports whether the piece is block-aligned.
func (p piece) whole() bool { return p.in%chunk.BlockSize == 0 && p.n%chunk.BlockSize == 0 }

// blocks returns the smallest run of whole blocks that holds the piece.
func (p piece) blocks() (off, n uint32) {
	off = p.in - p.in%chunk.BlockSize
	end := p.in + p.n
	return off, (end+chunk.BlockSize-1)/chunk.BlockSize*chunk.BlockSize - off
}

// split divides the bytes from off to end into pieces whose blocks span at most limit bytes.
// A piece's offset in the request is relative to start.
func split(l chunk.Layout, start, off, end uint64, limit uint32) iter.Seq[piece] {
	return func(yield func(piece) bool) {
		for off < end {
			index, in, run := l.Locate(off)
			n := min(uint64(run), uint64(limit-in%chunk.BlockSize), end-off)
			if !yield(piece{index, in, uint32(n), off - start}) {
				return
			}
			off += n
		}
	}
}

// single returns the bytes from off to end as one block-aligned piece, if possible. This is the
// fast path for nearly all requests.
func single(l chunk.Layout, off, end uint64) (piece, bool) {
	index, in, run := l.Locate(off)
	p := piece{index: index, in: in, n: uint32(end - off)}
	return p, end > off && end-off <= min(uint64(run), chunk.MaxOp) && p.whole()
}

// inner returns the whole blocks within off to end: from lo to hi, which are
// equal if there are none.
func inner(off, end uint64) (lo, hi uint64) {
	lo = (off + chunk.BlockSize - 1) / chunk.BlockSize * chunk.BlockSize
	hi = end / chunk.BlockSize * chunk.BlockSize
	if lo >= hi {
		return min(lo, end), min(lo, end)
	}
	return lo, hi
}

// wholeParts returns the aligned parts within off to end: from lo to hi. If there are none, both are end.
func wholeParts(off, end uint64) (lo, hi uint64) {
	lo = (off + chunk.PartSize - 1) / chunk.PartSize * chunk.PartSize
	hi = end / chunk.PartSize * chunk.PartSize
	if lo >= hi {
		return end, end
	}
	return lo, hi
}

// straddles reports whether the bytes from off to end are aligned parts plus other bytes.
func straddles(off, end uint64) bool {
	lo, hi := wholeParts(off, end)
	return lo < hi && hi-lo < end-off
}

// splitChange is split for a change: each piece is either made of whole blocks or lies within one.
// Aligned parts get pieces of their own, which a drive writes once instead of twice.
func splitChange(l chunk.Layout, off, end uint64) iter.Seq[piece] {
	lo, hi := inner(off, end)
	partsLo, partsHi := wholeParts(lo, hi)
	return concat(
		split(l, off, off, lo, chunk.BlockSize),
		split(l, off, lo, partsLo, chunk.MaxOp),
		split(l, off, partsLo, partsHi, chunk.MaxOp),
		split(l, off, partsHi, hi, chunk.MaxOp),
		split(l, off, hi, end, chunk.BlockSize))
}

// splitZero is splitChange without a size limit for whole blocks, and with adjacent pieces
// joined. Stripes go to chunks round-robin, but a chunk's share of a range is contiguous.
func splitZero(l chunk.Layout, off, end uint64) iter.Seq[piece] {
	lo, hi := inner(off, end)
	return concat(
		split(l, off, off, lo, chunk.BlockSize),
		join(split(l, off, lo, hi, chunk.Size)),
		split(l, off, hi, end, chunk.BlockSize))
}

func concat(seqs ...iter.Seq[piece]) iter.Seq[piece] {
	return func(yield func(piece) bool) {
		for _, seq := range seqs {
			for p := range seq {
				if !yield(p) {
					return
				}
			}
		}
	}
}

// join merges pieces that are adjacent within a chunk. Their offsets in the request are lost.
func join(seq iter.Seq[piece]) iter.Seq[piece] {
	return func(yield func(piece) bool) {
		var open []piece // at most one per chunk
		for p := range seq {
			i := slices.IndexFunc(open, func(o piece) bool { return o.index == p.index })
			switch {
			case i >= 0 && open[i].in+open[i].n == p.in:
				open[i].n += p.n
				continue
			case i >= 0:
				if !yield(open[i]) {
					return
				}
				open[i] = p
			case len(open) == chunk.MaxStripes:
				if !yield(open[0]) {
					return
				}
				open = append(open[1:], p)
			default:
				open = append(open, p)
			}
		}
		for _, p := range open {
			if !yield(p) {
				return
			}
		}
	}
}

// each calls work for the pieces, up to width at a time, and waits for all calls. After an
// error it starts no more, and returns the first error.
func each(pieces iter.Seq[piece], work func(piece) error) error {
	var (
		wg      sync.WaitGroup
		mu      sync.Mutex
		failure error
		slots   = make(chan struct{}, width-1)
		latest  piece // not started yet; the last piece runs in this goroutine
		any     bool
	)
	note := func(err error) {
		mu.Lock()
		defer mu.Unlock()
		if failure == nil {
			failure = err
		}
	}
	failed := func() bool {
		mu.Lock()
		defer mu.Unlock()
		return failure != nil
	}
	for p := range pieces {
		if any {
			slots <- struct{}{}
			if failed() {
				break
			}
			begun := latest
			wg.Go(func() {
				defer func() { <-slots }()
				note(work(begun))
			})
		}
		latest, any = p, true
	}
	if any && !failed() {
		note(work(latest))
	}
	wg.Wait()
	return failure
}
