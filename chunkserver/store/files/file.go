package files

import (
	"errors"
	"sync/atomic"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// A File is that of a layer, or of several, in use. It is read and written by blocks of
// the layer: where they lie is the business of offset.
//
// Deprecated: Only the formats before 7 need it.
type File struct {
	set   *Set // nil for a slot
	file  vfs.File
	id    chunk.LayerID
	slot  slots.ID     // 0 for the file of a layer
	own   bool         // no other layer has the file, as far as is known; its writer guards it
	used  atomic.Bool  // since it was last considered for closing
	users atomic.Int64 // grows only under the mu of the set; the one that takes it below 0 closes the file

	unwritten unwritten
}

// offset says where a block of a chunk lies: in the file of slots if it is in one, else in the file of
// its layer. Nothing else does.
func offset(in slots.ID, block int) int64 {
	if in == 0 {
		return int64(block) * chunk.BlockSize
	}
	return int64(in-1)*chunk.PartSize + int64(block%chunk.PartBlocks)*chunk.BlockSize
}

// Read fills p with blocks, from first on. What was never written reads as zeros, or as
// anything.
func (f *File) Read(p []byte, first int) error {
	f.unwritten.mu.RLock()
	found := f.recall(p, first)
	f.unwritten.mu.RUnlock()
	switch n := len(p) / chunk.BlockSize; found {
	case n:
		return nil
	case 0: // so the file has them, or gets them only now
		return f.file.ReadAt(p, offset(f.slot, first))
	default:
		half := n / 2
		return errors.Join(f.Read(p[:half*chunk.BlockSize], first), f.Read(p[half*chunk.BlockSize:], first+half))
	}
}

// Start is Read by a ring, for a goroutine that must not wait: see [vfs.Ring.Start].
func (f *File) Start(ring *vfs.Ring, p []byte, first int, done func(filled bool)) {
	if !f.unwritten.mu.TryRLock() {
		done(false)
		return
	}
	found := f.recall(p, first)
	f.unwritten.mu.RUnlock()
	if found > 0 {
		done(found*chunk.BlockSize == len(p))
		return
	}
	ring.Start(f.file, p, offset(f.slot, first), done)
}

// Salvage is Read for a caller that wants what there is. Blocks that can't be read become zeros, and
// so don't match their checksums, unless they were zeros.
func (f *File) Salvage(p []byte, first int) {
	if f.Read(p, first) == nil {
		return
	}
	for i := range len(p) / chunk.BlockSize {
		if block := p[i*chunk.BlockSize:][:chunk.BlockSize]; f.Read(block, first+i) != nil {
			clear(block)
		}
	}
}

// writeRun is how much is written at once. Larger pieces make it slower to overwrite
// a block later, smaller ones to read one: with pieces of 256 KiB, overwriting takes
// half as long as with those of 1 MiB, and reading 4 % longer; with 64 KiB, a quarter
// and 25 %.
const writeRun = 256 << 10

// large is the smallest write, in bytes, whose writeback starts before the next checkpoint. Writing
// back hundreds of megabytes at once would delay the journal: the 99th percentile latency of 1 MiB
// writes is 0.16 s instead of 0.4 s. Smaller writes wait, because they may be overwritten or
// coalesced.
const large = 64 << 10

// Write writes blocks, from first on, which the journal has. Small pieces stay in memory, unless
// others have the file, too: they would not see them.
func (f *File) Write(p []byte, first int) error {
	if len(p) >= large || !f.own {
		return f.Repair(p, first)
	}
	f.keep(p, first)
	// While memory is scarce, blocks go to the page cache, which the kernel can reclaim.
	if f.set.Unwritten() < f.set.most && !buffer.Scarce() {
		return nil
	}
	return f.writeOut()
}

// Repair is Write for what the journal has not: a process that is killed loses none of it.
func (f *File) Repair(p []byte, first int) error {
	f.forget(first, len(p)/chunk.BlockSize)
	for done := 0; done < len(p); {
		n := min(len(p)-done, writeRun)
		if err := f.file.WriteAt(p[done:][:n], offset(f.slot, first)+int64(done)); err != nil {
			return err
		}
		done += n
	}
	if len(p) >= large {
		f.file.WriteBack(offset(f.slot, first), int64(len(p)))
	}
	return nil
}

// Punch frees n blocks, whose content is undefined afterward.
func (f *File) Punch(first, n int) error {
	f.forget(first, n)
	return f.file.Punch(offset(f.slot, first), int64(n)*chunk.BlockSize)
}

// Uncache drops what is cached of n blocks that are synced, so that the next Read sees the
// medium.
func (f *File) Uncache(first, n int) {
	f.file.Uncache(offset(f.slot, first), int64(n)*chunk.BlockSize)
}

// CopyTo copies n blocks to the same place of another layer's file, sharing them where the file
// system can. It leaves out those that can't be read: the other layer has lost them, too,
// and finds that out as this one does.
func (f *File) CopyTo(to *File, first, n int) error {
	if err := errors.Join(f.writeOut(), to.writeOut()); err != nil {
		return err
	}
	from := offset(f.slot, first)
	return copyReadable(to.file, f.file, from, from+int64(n)*chunk.BlockSize)
}
