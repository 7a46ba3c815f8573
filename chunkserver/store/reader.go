package store

import (
	"sync"
	"sync/atomic"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// A Reader performs small reads without blocking the calling goroutine. It handles the common case,
// in which the block locations are cached and the checksums match. Otherwise
// the caller falls back to [Store.ReadAt].
type Reader struct {
	store *Store
	ring  *vfs.Ring
}

// maxAsyncBlocks is the longest read that a Reader handles, in blocks. Longer reads would hold up
// the calling goroutine.
const maxAsyncBlocks = 4

// NewReader returns a Reader. Close it before the store.
func (s *Store) NewReader() *Reader { return &Reader{s, vfs.NewRing()} }

// Start schedules a read, like ReadAt, for the end of the caller's turn; see package turn. It calls
// done once, possibly before returning, and done must not block. If filled is false, p is
// undefined.
func (r *Reader) Start(view *chunk.View, ref chunk.Ref, p []byte, off uint32, done func(filled bool)) {
	s := r.store
	first, n := blocks(off, uint32(len(p)))
	if n > maxAsyncBlocks || s.checkRead(view, ref, off, len(p)) != nil {
		done(false)
		return
	}
	s.startRead(r.ring, view, ref, p, first, done)
}

// Close waits for the callbacks of all reads.
func (r *Reader) Close() { r.ring.Close() }

// An asyncRead is the pooled state of one startRead.
type asyncRead struct {
	store  *Store
	epoch  uint64
	p      []byte
	blocks [maxAsyncBlocks]index.Block
	done   func(filled bool)

	users  atomic.Int32 // startRead itself, plus the disk reads in flight
	failed atomic.Bool
	ended  func(filled bool) // end, bound once to avoid allocations
}

var asyncReads sync.Pool

func (s *Store) startRead(ring *vfs.Ring, view *chunk.View, ref chunk.Ref, p []byte, first int, done func(filled bool)) {
	r, _ := asyncReads.Get().(*asyncRead)
	if r == nil {
		r = new(asyncRead)
		r.ended = r.end
	}
	r.store, r.epoch, r.p, r.done = s, s.data.Epoch(), p, done
	r.users.Store(1)
	blocks := r.blocks[:len(p)/chunk.BlockSize]
	r.end(s.index.Locate(view, ref.Index, first, blocks, false) == nil && r.start(ring, blocks))
}

// start starts the disk reads. It reports false if the caller must fall back to ReadAt.
func (r *asyncRead) start(ring *vfs.Ring, blocks []index.Block) bool {
	var filled [maxAsyncBlocks]bool
	for i, b := range blocks {
		filled[i] = b.Volume == 0
		if filled[i] {
			clear(blockOf(r.p, i))
			continue
		}
		filled[i], _ = r.store.recall(blockOf(r.p, i), b.Location)
		if _, stored := b.Location.Addr(); !filled[i] && !stored {
			return false
		}
	}
	for i, n := 0, 0; i < len(blocks); i += n {
		n = 1
		if filled[i] {
			continue
		}
		for i+n < len(blocks) && !filled[i+n] && follows(blocks[i+n-1], blocks[i+n]) {
			n++
		}
		r.users.Add(1)
		r.store.data.Start(ring, r.p[i*chunk.BlockSize:][:n*chunk.BlockSize], blockspace.Addr(blocks[i].Location), r.ended)
	}
	return true
}

// end drops a reference. The last one verifies the blocks, recycles r and calls done.
func (r *asyncRead) end(filled bool) {
	if !filled {
		r.failed.Store(true)
	}
	if r.users.Add(-1) > 0 {
		return
	}
	ok := !r.failed.Swap(false) && r.store.data.Epoch() == r.epoch
	for i, b := range r.blocks[:len(r.p)/chunk.BlockSize] {
		ok = ok && (b.Volume == 0 || chunk.Checksum(blockOf(r.p, i)) == b.Sum)
	}
	done := r.done
	r.store, r.p, r.done = nil, nil, nil
	asyncReads.Put(r)
	done(ok)
}
