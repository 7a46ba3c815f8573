package store

import (
	"sync"
	"sync/atomic"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

func (s *legacy) startRead(ring *vfs.Ring, view *chunk.View, ref chunk.Ref, p []byte, first int, done func(filled bool)) {
	read := newAsyncRead(s, done)
	s.users.Add(1) // until the read ends
	defer read.release()
	places := read.places[:len(p)/chunk.BlockSize]
	if !s.layers.Located(view, ref.Index, first, places) {
		read.failed.Store(true)
		return
	}
	for i := 0; len(places) > 0; i++ {
		n := together(places)
		read.runs[i].start(ring, p[:n*chunk.BlockSize], first, places[:n])
		first, p, places = first+n, p[n*chunk.BlockSize:], places[n:]
	}
}

// An asyncRead is the pooled state of one Reader.Start call.
type asyncRead struct {
	store  *legacy
	done   func(filled bool)
	users  atomic.Int32 // Start itself, plus the runs in flight
	failed atomic.Bool
	places [maxAsyncBlocks]layer.Place
	runs   [maxAsyncBlocks]asyncRun
}

var asyncReads sync.Pool

func newAsyncRead(s *legacy, done func(bool)) *asyncRead {
	read, _ := asyncReads.Get().(*asyncRead)
	if read == nil {
		read = new(asyncRead)
		for i := range read.runs {
			run := &read.runs[i]
			run.of, run.done = read, run.ended
		}
	}
	read.store, read.done = s, done
	read.users.Store(1)
	return read
}

// release drops a reference. The last one recycles the read and calls done.
func (read *asyncRead) release() {
	if read.users.Add(-1) > 0 {
		return
	}
	done, failed := read.done, read.failed.Swap(false)
	read.store.release()
	read.store, read.done = nil, nil
	clear(read.places[:])
	asyncReads.Put(read)
	done(!failed)
}

// An asyncRun is a run of an asyncRead that is stored contiguously or is all zeros.
type asyncRun struct {
	of   *asyncRead
	done func(filled bool) // ended, bound once to avoid allocations

	file   *files.File
	p      []byte
	first  int
	places []layer.Place
}

func (run *asyncRun) start(ring *vfs.Ring, p []byte, first int, places []layer.Place) {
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

// ended verifies the checksums. That detects a concurrent overwrite or reuse of the slot, so the
// read needs no lock.
func (run *asyncRun) ended(filled bool) {
	if !filled || !match(run.p, run.first, run.places) {
		run.of.failed.Store(true)
	}
	run.of.store.files.Release(run.file)
	run.file, run.p = nil, nil
	run.of.release()
}
