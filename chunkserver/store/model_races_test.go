package store

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// The scheduler rarely interrupts a reader between its lookup and the use of its data. The steps in
// this file pause it there, and meanwhile overwrite, free and reuse its blocks.

// A pause stops the next reader of data, before or after its disk request.
type pause struct {
	after            bool
	reached, resumed chan struct{}
}

// pausingFS has a data file whose reads take the pause in next, if there is one.
type pausingFS struct {
	vfs.FS
	next *atomic.Pointer[pause]
}

type pausingFile struct {
	vfs.File
	next *atomic.Pointer[pause]
}

func (fs pausingFS) Open(name string) (vfs.File, error) {
	file, err := fs.FS.Open(name)
	if err == nil && name == files.SlotFile {
		file = pausingFile{file, fs.next}
	}
	return file, err
}

func (f pausingFile) ReadAt(p []byte, off int64) error {
	if at := f.next.Swap(nil); at != nil {
		wait := func() {
			close(at.reached)
			<-at.resumed
		}
		if at.after {
			defer wait()
		} else {
			wait()
		}
	}
	return f.File.ReadAt(p, off)
}

func (f pausingFile) ReadCached(p []byte, off int64) bool { return f.ReadAt(p, off) == nil }

// race pauses a read, a scrub, the copy for a resync or a compaction, and changes the blocks at the start of a chunk.
func (r *run) race() {
	const blocks = 3
	v, index := r.volumes[r.rng.IntN(len(r.volumes))], uint32(r.rng.IntN(modelChunks))
	ref, view, s := chunk.Ref{Volume: v.id, Index: index}, v.view(), r.s
	for range 2 { // in several slots, or at least saved
		r.issue([]issued{r.write(v, index, r.rng.IntN(blocks), 1)})
		r.checkpoint()
	}
	if r.s != s {
		return
	}
	p := buffer.Take([]int{blocks, 2 * chunk.PartBlocks}[r.rng.IntN(2)] * chunk.BlockSize)
	defer buffer.Give(p)
	var findings []Finding
	part := chunk.Part{Ref: ref, Seq: v.seq}
	name := []string{"read", "scrub", "copy", "compaction"}[r.rng.IntN(4)]
	job := func() (err error) {
		switch name {
		case "read":
			return s.ReadAt(view, ref, p, 0)
		case "scrub":
			return s.checkChunk(context.Background(), ref, func(f Finding) { findings = append(findings, f) }, unpaced)
		case "copy":
			_, _, err = s.Differ(part, chunk.Outline{})
			return err
		default:
			_, err = s.compactPart(ref, 0, anyScatter)
			return err
		}
	}
	states := []content{maps.Clone(v.head)}
	paused, err := r.interrupt(name, job, func() {
		for range 1 + r.rng.IntN(3) {
			op := r.write
			if r.rng.IntN(4) == 0 {
				op = r.zero
			}
			r.issue([]issued{op(v, index, r.rng.IntN(blocks), 1), r.write(v, index, 1500, 1)})
			states = append(states, maps.Clone(v.head))
			if r.rng.IntN(2) == 0 {
				r.checkpoint()
			}
		}
	})
	if paused {
		r.counts["changes beside a paused "+name]++
	}
	var damage *DamageError
	switch {
	case r.s != s || r.rotting && errors.As(err, &damage):
	case err != nil:
		r.tolerate(err)
	case len(findings) > 0 && !r.rotting && !r.leaky && r.disk.Struck() == "":
		r.errorf("the scrub has found %v", findings)
	case name == "read":
		for b := range blocks {
			if !slices.ContainsFunc(states, func(c content) bool { return bytes.Equal(blockOf(p, b), r.block(c[place{index, b}])) }) {
				r.errorf("block %d of chunk %v never had stamp %d", b, ref, stampOf(blockOf(p, b)))
			}
		}
	}
	r.compareRange(view, v.head, index, 0, blocks)
}

// interrupt runs job, and meanwhile if the job reads data. A crash ends the pause.
func (r *run) interrupt(name string, job func() error, meanwhile func()) (paused bool, err error) {
	at, done := &pause{r.rng.IntN(2) == 0, make(chan struct{}), make(chan struct{})}, make(chan struct{})
	r.note("a %s pauses; after its request: %t", name, at.after)
	r.pause.Store(at)
	go func() {
		defer close(done)
		err = job()
	}()
	r.resume = sync.OnceFunc(func() {
		r.pause.Store(nil)
		close(at.resumed)
		<-done
	})
	select {
	case <-at.reached:
		paused = true
		meanwhile()
	case <-done:
	}
	r.resume()
	return paused, err
}
