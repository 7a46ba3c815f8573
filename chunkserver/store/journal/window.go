package journal

import (
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// windowBytes is how much of a segment a replay holds in memory. After a crash, all drives of a node replay at once.
// A shared budget for whole segments would let a drive that hangs stop the others.
const windowBytes = 256 << 10

// A window reads a segment's file through a small buffer. Bad sectors read as zeros.
//
// After any other failure, the whole file reads as zeros. So the caller must check err before it acts on the content.
type window struct {
	file vfs.File
	size int64   // of the file
	err  error   // the first failure
	bad  []int64 // offsets of the bad sectors that were read

	start  int64  // offset of buffer in the file; a multiple of windowBytes
	buffer []byte // empty before the first read
}

func newWindow(file vfs.File, size int64) *window {
	return &window{file: file, size: size, buffer: make([]byte, 0, min(size, windowBytes))}
}

// from returns the content from off, which must be within the file, at least to the end of its block.
// The result is valid until the next use of w.
func (w *window) from(off int64) []byte {
	if off < w.start || off >= w.start+int64(len(w.buffer)) {
		w.load(off - off%windowBytes)
	}
	return w.buffer[off-w.start:]
}

func (w *window) load(start int64) {
	w.start = start
	w.buffer = w.buffer[:min(windowBytes, w.size-start)]
	if w.err != nil {
		return
	}

	bad, err := readAround(w.file, w.buffer, start)
	if err != nil {
		w.err = fmt.Errorf("read journal segment: %w", err)
		clear(w.buffer[:cap(w.buffer)])
	}
	w.bad = append(w.bad, bad...)
}

// read returns a copy of the n bytes at off, or nil if the file ends before them.
func (w *window) read(off, n int64) []byte {
	if off+n > w.size {
		return nil
	}

	p := make([]byte, n)
	for done := 0; done < len(p); {
		done += copy(p[done:], w.from(off+int64(done)))
	}
	return p
}

// hasBadSector reports whether any of the blocks from off to end is unreadable.
func (w *window) hasBadSector(off, end int64) bool {
	for at := off; at < min(end, w.size); at += chunk.BlockSize {
		w.from(at)
	}
	return slices.ContainsFunc(w.bad, func(bad int64) bool { return off <= bad && bad < end })
}

// beginsLater reports whether any block from off on starts a batch numbered above last.
func (w *window) beginsLater(off int64, seed uint32, last uint64) bool {
	for off < w.size {
		blocks := w.from(off)
		if beginsLater(blocks, seed, last) {
			return true
		}
		off += int64(len(blocks))
	}
	return false
}
