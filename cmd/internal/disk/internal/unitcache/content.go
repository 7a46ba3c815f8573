package unitcache

import (
	"bytes"
	"crypto/sha256"
	"math/rand/v2"
	"slices"

	"github.com/zeebo/xxh3"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/localdir"
)

// blockSize is the number of bytes that one checksum covers. Smaller blocks would need more memory.
const blockSize = 16 << 10

// A hash is the SHA-256 of a unit. The zero value means that the unit has no file.
type hash = [sha256.Size]byte

// A content describes the correct bytes of a unit. It never changes.
type content struct {
	hash   hash
	length int
	sums   [unitSize / blockSize]uint64 // much faster to check than the hash
}

var (
	// zeroContent stands for each unit of zeros.
	zeroContent = new(content)

	zeros [unitSize]byte
)

func isZero(data []byte) bool { return bytes.Equal(data, zeros[:len(data)]) }

// files reads and writes the files of one user and volume.
type files struct {
	dir      *localdir.Dir
	space    [16]byte // of the user's units
	listName localdir.Name
	seed     uint64 // of the checksums; random, so that a collision does not recur in the next job
}

func newFiles(dir *localdir.Dir, o Options) files {
	units := sha256.Sum256([]byte("units of " + o.User))
	lists := sha256.Sum256([]byte("lists of " + o.User))
	return files{
		dir:      dir,
		space:    [16]byte(units[:]),
		listName: localdir.Name{Space: [16]byte(lists[:]), Hash: sha256.Sum256([]byte(o.Volume))},
		seed:     rand.Uint64(),
	}
}

func (f *files) nameOf(h hash) localdir.Name { return localdir.Name{Space: f.space, Hash: h} }

func (f *files) checksum(block []byte) uint64 { return xxh3.HashSeed(block, f.seed) }

func (f *files) describe(data []byte) *content {
	c := &content{hash: sha256.Sum256(data), length: len(data)}
	for start := 0; start < len(data); start += blockSize {
		c.sums[start/blockSize] = f.checksum(data[start:min(start+blockSize, len(data))])
	}
	return c
}

// touch reports whether a unit has a file of the right length, and delays that file's eviction.
func (f *files) touch(h hash, length int) bool {
	return h != hash{} && f.dir.Touch(f.nameOf(h)) == int64(length)
}

// verify returns the content of a unit's file, or nil if the file does not match its name.
func (f *files) verify(h hash, length int) *content {
	data := buffer.Take(length)
	defer buffer.Give(data)

	if f.dir.ReadAt(f.nameOf(h), data, 0) != nil {
		return nil
	}
	if c := f.describe(data); c.hash == h {
		return c
	}
	return nil
}

// write stores a unit and returns its content, or nil after a failure.
func (f *files) write(data []byte) *content {
	c := f.describe(data)
	if !f.isIntact(c) && f.dir.Put(f.nameOf(c.hash), data) != nil {
		return nil
	}
	return c
}

// isIntact reports whether a unit already has a correct file, for example from another volume or a concurrent job.
func (f *files) isIntact(c *content) bool {
	if !f.touch(c.hash, c.length) {
		return false
	}

	data := buffer.Take(c.length)
	defer buffer.Give(data)
	return f.readBlocks(c, data, 0)
}

// read fills p from offset off of a unit, and reports whether the bytes are correct.
func (f *files) read(c *content, p []byte, off int) bool {
	if c == zeroContent {
		clear(p)
		return true
	}

	start := off / blockSize * blockSize
	end := min((off+len(p)+blockSize-1)/blockSize*blockSize, c.length)
	if end-start == len(p) {
		return f.readBlocks(c, p, start)
	}

	blocks := buffer.Take(end - start)
	defer buffer.Give(blocks)
	if !f.readBlocks(c, blocks, start) {
		return false
	}
	copy(p, blocks[off-start:])
	return true
}

// readBlocks is read for a range of complete blocks.
func (f *files) readBlocks(c *content, p []byte, off int) bool {
	if f.dir.ReadAt(f.nameOf(c.hash), p, int64(off)) != nil {
		return false
	}

	for block := range slices.Chunk(p, blockSize) {
		if f.checksum(block) != c.sums[off/blockSize] {
			return false
		}
		off += blockSize
	}
	return true
}
