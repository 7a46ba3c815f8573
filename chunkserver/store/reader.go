package store

import (
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// A Reader performs small reads without blocking the calling goroutine. It handles the common case,
// in which the block locations are cached, the files are open and the checksums match. Otherwise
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
	e := s.use()
	defer e.release()
	e.startRead(r.ring, view, ref, p, first, done)
}

// Close waits for the callbacks of all reads.
func (r *Reader) Close() { r.ring.Close() }
