package store

import (
	"sync"
	"sync/atomic"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// A Reader makes small reads for goroutines that must not wait, as they have more to do. It does
// so where the places of the blocks are in memory, their files are open, and the blocks match their
// checksums: nearly always. All else is left to [Store.ReadAt].
type Reader struct {
	store *Store
	ring  *vfs.Ring
}

// mostStarted is the number of blocks that a Reader reads at once, at most. Longer reads take so
// long that the goroutine should go on meanwhile.
const mostStarted = 4

// NewReader returns a Reader, which is to be closed before the store is.
func (s *Store) NewReader() *Reader { return &Reader{s, vfs.NewRing()} }

// Start starts a ReadAt at the end of the caller's turn: see package turn. done is told once whether
// p is filled, maybe before Start returns, and must not wait. If p is not filled it is undefined.
func (r *Reader) Start(view *chunk.View, ref chunk.Ref, p []byte, off uint32, done func(filled bool)) {
	s := r.store
	first, n := blocks(off, uint32(len(p)))
	if n > mostStarted || s.checkRead(view, ref, off, len(p)) != nil {
		done(false)
		return
	}
	read := newStarted(s, done)
	defer read.leave()
	places := read.places[:n]
	if !s.layers.Located(view, ref.Index, first, places) {
		read.failed.Store(true)
		return
	}
	for i := 0; len(places) > 0; i++ {
		n := together(places)
		read.runs[i].start(r.ring, p[:n*chunk.BlockSize], first, places[:n])
		first, p, places = first+n, p[n*chunk.BlockSize:], places[n:]
	}
}

// Close returns when all reads have been told their end.
func (r *Reader) Close() { r.ring.Close() }

// started is a read of a Reader. It is used again.
type started struct {
	store  *Store
	done   func(filled bool)
	users  atomic.Int32 // Start, and the runs under way
	failed atomic.Bool
	places [mostStarted]layer.Place
	runs   [mostStarted]startedRun
}

var starteds sync.Pool

func newStarted(s *Store, done func(bool)) *started {
	read, _ := starteds.Get().(*started)
	if read == nil {
		read = new(started)
		for i := range read.runs {
			run := &read.runs[i]
			run.of, run.done = read, run.ended
		}
	}
	read.store, read.done = s, done
	read.users.Store(1)
	return read
}

// leave is what each user does last.
func (read *started) leave() {
	if read.users.Add(-1) > 0 {
		return
	}
	done, failed := read.done, read.failed.Swap(false)
	read.store, read.done = nil, nil
	clear(read.places[:])
	starteds.Put(read)
	done(!failed)
}

// A startedRun is blocks of a read that lie together, or are all zeros.
type startedRun struct {
	of   *started
	done func(filled bool) // ended, made once

	file   *files.File
	p      []byte
	first  int
	places []layer.Place
}

func (run *startedRun) start(ring *vfs.Ring, p []byte, first int, places []layer.Place) {
	set := run.of.store.files
	switch at := places[0]; {
	case at.Layer == nil:
		clear(p)
		return
	case at.Slot != 0:
		run.file = set.InSlot(at.Slot)
	default:
		run.file = set.Opened(*at.Layer)
	}
	if run.file == nil {
		run.of.failed.Store(true)
		return
	}
	run.p, run.first, run.places = p, first, places
	run.of.users.Add(1)
	run.file.Start(ring, p, first, run.done)
}

// ended compares the blocks with their checksums. So nothing has to keep them from being changed,
// or their slot from being used again, while they are read.
func (run *startedRun) ended(filled bool) {
	if !filled || !match(run.p, run.first, run.places) {
		run.of.failed.Store(true)
	}
	run.of.store.files.Release(run.file)
	run.file, run.p = nil, nil
	run.of.leave()
}
