package files

import (
	"maps"
	"slices"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Small writes are buffered until the buffer is full or their file is synced. That absorbs
// overwrites and coalesces adjacent blocks. Writing one file at a time also takes the kernel half
// as long as alternating between files. The journal keeps buffered data durable.

// unwritten are blocks of a file that are in memory only.
type unwritten struct {
	mu     sync.RWMutex   // held while they are written
	blocks map[int][]byte // of package buffer
}

// Unwritten returns the number of bytes that files have yet to be written.
func (f *Set) Unwritten() int64 { return f.unwritten.Load() }

// keep takes in blocks, from first on, in place of what was there.
func (f *File) keep(p []byte, first int) {
	u := &f.unwritten
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.blocks == nil {
		u.blocks = make(map[int][]byte)
	}
	before := len(u.blocks)
	for ; len(p) > 0; first, p = first+1, p[chunk.BlockSize:] {
		block := u.blocks[first]
		if block == nil {
			block = buffer.Take(chunk.BlockSize)
			u.blocks[first] = block
		}
		copy(block, p)
	}
	f.grew(len(u.blocks) - before)
}

// grew counts blocks that are in memory only.
func (f *File) grew(blocks int) { f.set.unwritten.Add(int64(blocks) * chunk.BlockSize) }

// recall fills in those of some blocks that are in memory only, and returns how many these are.
// mu must be held.
func (f *File) recall(p []byte, first int) (n int) {
	u := &f.unwritten
	if len(u.blocks) == 0 {
		return 0
	}
	for i := range len(p) / chunk.BlockSize {
		if block := u.blocks[first+i]; block != nil {
			copy(p[i*chunk.BlockSize:], block)
			n++
		}
	}
	return n
}

// forget drops n blocks, from first on, that are in memory only.
func (f *File) forget(first, n int) {
	u := &f.unwritten
	u.mu.Lock()
	defer u.mu.Unlock()
	before := len(u.blocks)
	for b := first; b < first+n; b++ {
		if block := u.blocks[b]; block != nil {
			buffer.Give(block)
			delete(u.blocks, b)
		}
	}
	f.grew(len(u.blocks) - before)
}

// writeOut writes what is in memory only.
func (f *File) writeOut() error {
	u := &f.unwritten
	u.mu.Lock()
	defer u.mu.Unlock()
	if len(u.blocks) == 0 {
		return nil
	}
	order := slices.Sorted(maps.Keys(u.blocks))
	room := buffer.Take(writeRun)
	defer buffer.Give(room)
	for len(order) > 0 {
		first, run := order[0], room[:0]
		for len(order) > 0 && order[0] == first+len(run)/chunk.BlockSize && len(run) < writeRun {
			run = append(run, u.blocks[order[0]]...)
			order = order[1:]
		}
		if err := f.file.WriteAt(run, offset(f.slot, first)); err != nil {
			return err
		}
	}
	f.grew(-len(u.blocks))
	for _, block := range u.blocks {
		buffer.Give(block)
	}
	clear(u.blocks)
	return nil
}

// writeOut writes what is in memory only of a layer's file.
func (f *Set) writeOut(id chunk.LayerID) error {
	file := f.Opened(id)
	if file == nil {
		return nil
	}
	defer f.Release(file)
	return file.writeOut()
}
