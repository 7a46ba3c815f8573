package store

import (
	"bytes"
	"math/rand/v2"
	"sync/atomic"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

// A rig is a store on a simulated disk, with a record of its reads and writes of the data file.
type rig struct {
	client
	t       *testing.T
	disk    *vfstest.Disk
	opts    Options
	reads   atomic.Int64
	written atomic.Int64 // bytes
	// beforeRead, if set, runs once before the next read of data.
	beforeRead atomic.Pointer[func()]
}

type rigFS struct {
	vfs.FS
	rig *rig
}

type rigFile struct {
	vfs.File
	rig *rig
}

func (fs rigFS) Open(name string) (vfs.File, error) {
	file, err := fs.FS.Open(name)
	if err == nil && name == files.SlotFile {
		file = rigFile{file, fs.rig}
	}
	return file, err
}

// ReadCached declines, so that all reads go through ReadAt.
func (f rigFile) ReadCached([]byte, int64) bool { return false }

func (f rigFile) ReadAt(p []byte, off int64) error {
	if hook := f.rig.beforeRead.Swap(nil); hook != nil {
		(*hook)()
	}
	f.rig.reads.Add(1)
	return f.File.ReadAt(p, off)
}

func (f rigFile) WriteAt(p []byte, off int64) error {
	f.rig.written.Add(int64(len(p)))
	return f.File.WriteAt(p, off)
}

func (f rigFile) WriteThrough(p []byte, off int64) error {
	f.rig.written.Add(int64(len(p)))
	return f.File.WriteThrough(p, off)
}

func newRig(t *testing.T, tune ...func(*Options)) *rig {
	r := &rig{t: t, disk: vfstest.NewDisk(), opts: small}
	r.opts.FS, r.opts.SegmentBytes, r.opts.CacheBytes = rigFS{r.disk, r}, 2<<20, 16<<20
	for _, change := range tune {
		change(&r.opts)
	}
	r.Store = mustOpen(t, "", r.opts)
	return r
}

func (r *rig) apply(op chunk.Op) {
	r.t.Helper()
	r.must(r.t, op)
	r.Committed(0, r.lsn)
}

func (r *rig) save() {
	r.t.Helper()
	must(r.t, r.Checkpoint(r.t.Context()))
}

func (r *rig) reopen() {
	r.t.Helper()
	must(r.t, r.Close())
	r.Store = mustOpen(r.t, "", r.opts)
}

// losePower opens the store again after a power failure.
func (r *rig) losePower(seed uint64) {
	r.t.Helper()
	r.disk.Kill(r.Store)
	r.disk.Lose(newRand(seed))
	r.Store = mustOpen(r.t, "", r.opts)
}

// allocated returns the number of blocks that a file takes.
func (r *rig) allocated(name string) int { return len(r.disk.Unshared()[name]) }

// expect reads blocks of a view.
func (r *rig) expect(view *chunk.View, index uint32, first int, want []byte) {
	r.t.Helper()
	got := buffer.Share(len(want))
	defer got.Unpin()
	must(r.t, r.ReadAt(view, chunk.Ref{Volume: view.Volume(), Index: index}, got.Bytes, uint32(first*chunk.BlockSize)))
	for i := range len(want) / chunk.BlockSize {
		if !bytes.Equal(blockOf(got.Bytes, i), blockOf(want, i)) {
			r.t.Fatalf("block %d of chunk %d of volume %d has stamp %d, want %d", first+i, index, view.Volume(), stampOf(blockOf(got.Bytes, i)), stampOf(blockOf(want, i)))
		}
	}
}

func (r *rig) expectSound() {
	r.t.Helper()
	must(r.t, r.Check(r.t.Context(), func(f Finding) { r.t.Error(f) }))
	must(r.t, miscounted(r.Store))
}

// scribble overwrites n random blocks of content, which mirrors the start of chunk ref10.
func (r *rig) scribble(rng *rand.Rand, seq chunk.Seq, content []byte, n int) {
	r.t.Helper()
	for range n {
		i := rng.IntN(len(content) / chunk.BlockSize)
		copy(blockOf(content, i), stamped(rng.Uint64(), 1))
		r.apply(writeOp(ref10, seq, i, blockOf(content, i)))
	}
}

func (r *rig) flatten(clone chunk.VolumeID, parent *chunk.View) {
	r.t.Helper()
	ops, err := r.Lacking(chunk.Ref{Volume: clone}, []*chunk.View{frozen(clone, 1, parent)})
	must(r.t, err)
	for _, op := range ops {
		r.apply(op)
	}
}

const mib = chunk.MaxOp / chunk.BlockSize // blocks

// expectComplete checks that no index record was given up, and that no block has leaked.
func (r *rig) expectComplete() {
	r.t.Helper()
	if copysets, err := r.Incomplete(); len(copysets) > 0 || err != nil {
		r.t.Errorf("copysets %v are incomplete: %v", copysets, err)
	}
	r.expectSound()
}
