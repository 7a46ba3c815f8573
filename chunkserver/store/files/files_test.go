package files

import (
	"bytes"
	"errors"
	"log/slog"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newSet(t *testing.T, limit int) *Set {
	t.Helper()
	d := vfstest.NewDisk()
	must(t, d.Mkdir(Dir))
	f := New(d, limit, 8*chunk.BlockSize, slog.New(slog.DiscardHandler))
	t.Cleanup(func() { f.Close() })
	return f
}

func layerOf(volume chunk.VolumeID) chunk.LayerID {
	return chunk.LayerID{Ref: chunk.Ref{Volume: volume, Index: 5}, Seq: 9}
}

func filled(n int, b byte) []byte { return bytes.Repeat([]byte{b}, n*chunk.BlockSize) }

func write(t *testing.T, f *Set, id chunk.LayerID, first, n int, b byte) {
	t.Helper()
	file, err := f.Writing(id)
	must(t, err)
	defer f.Wrote(file)
	must(t, file.Write(filled(n, b), first))
}

func expect(t *testing.T, f *Set, id chunk.LayerID, first, n int, b byte) {
	t.Helper()
	file, err := f.Reading(id)
	must(t, err)
	defer f.Release(file)
	p := make([]byte, n*chunk.BlockSize)
	must(t, file.Read(p, first))
	if !bytes.Equal(p, filled(n, b)) {
		t.Errorf("blocks %d to %d of %v are not of %d", first, first+n-1, id, b)
	}
}

func TestNames(t *testing.T) {
	f := newSet(t, 10)
	write(t, f, layerOf(1), 0, 1, 1)
	write(t, f, layerOf(2), 0, 1, 1)
	file, err := f.fs.Create(Dir + "/0000000000000001/00000005.9") // lacks its zeros
	must(t, err)
	must(t, file.Close())
	volumes, strange, err := f.Volumes()
	if len(volumes) != 2 || volumes[1] != 2 || len(strange) != 0 || err != nil {
		t.Errorf("volumes %v, strange %q, %v", volumes, strange, err)
	}
	layers, strange, err := f.Layers(1)
	if len(layers) != 1 || layers[0] != layerOf(1) || len(strange) != 1 || err != nil {
		t.Errorf("layers %v, strange %q, %v", layers, strange, err)
	}
}

// More than is written at once arrives whole, at its place.
func TestBlocksLieWhereTheyWereWritten(t *testing.T) {
	f := newSet(t, 10)
	const n = 2*writeRun/chunk.BlockSize + 3
	write(t, f, layerOf(1), 7, n, 1)
	write(t, f, layerOf(1), 8, 1, 2)
	expect(t, f, layerOf(1), 6, 1, 0)
	expect(t, f, layerOf(1), 7, 1, 1)
	expect(t, f, layerOf(1), 8, 1, 2)
	expect(t, f, layerOf(1), 9, n-2, 1)
	expect(t, f, layerOf(1), 7+n, 1, 0)
}

// Two layers have a file until one of them is written to.
func TestSharedFileIsNotChanged(t *testing.T) {
	f := newSet(t, 10)
	one, two := layerOf(1), layerOf(2)
	write(t, f, one, 0, 3, 1)
	must(t, f.Share(one, two))
	if same, err := f.Same(one, two); !same || err != nil {
		t.Errorf("shared: %t, %v", same, err)
	}
	if _, err := f.Freeing(one); !errors.Is(err, ErrShared) {
		t.Errorf("blocks that two layers may need could be freed: %v", err)
	}
	write(t, f, two, 1, 1, 2)
	expect(t, f, one, 0, 3, 1)
	expect(t, f, two, 1, 1, 2)
	expect(t, f, two, 2, 1, 1)
	if !f.Parted() || f.Parted() {
		t.Error("Parted must report exactly once that the file lost a layer")
	}
	file, err := f.Freeing(one)
	must(t, err)
	f.Wrote(file)
}

// No more files are open than allowed, but for those that must not be closed yet.
func TestOpenFilesAreBounded(t *testing.T) {
	const limit = 4
	f := newSet(t, limit)
	for volume := range chunk.VolumeID(20) {
		write(t, f, layerOf(volume+1), 0, 1, byte(volume))
		if len(f.open) > limit {
			t.Fatalf("%d files are open", len(f.open))
		}
	}
	for volume := range chunk.VolumeID(20) {
		expect(t, f, layerOf(volume+1), 0, 1, byte(volume))
	}
}

// watched is a file system that records writeback requests.
type watched struct {
	vfs.FS
	begun *[]int64 // offset and length of each range
}

type watchedFile struct {
	vfs.File
	begun *[]int64
}

func (w watched) Create(name string) (vfs.File, error) {
	file, err := w.FS.Create(name)
	return watchedFile{file, w.begun}, err
}

func (f watchedFile) WriteBack(off, n int64) { *f.begun = append(*f.begun, off, n) }

// Large writes start writeback before a checkpoint; small writes do not.
func TestLargePiecesDontWaitForASync(t *testing.T) {
	d := vfstest.NewDisk()
	must(t, d.Mkdir(Dir))
	var begun []int64
	f := New(watched{d, &begun}, 10, 0, slog.New(slog.DiscardHandler))
	defer f.Close()
	write(t, f, layerOf(1), 3, 1, 1)
	write(t, f, layerOf(1), 5, 256, 2)
	expect(t, f, layerOf(1), 5, 256, 2)
	if want := []int64{5 * chunk.BlockSize, 256 * chunk.BlockSize}; !slices.Equal(begun, want) {
		t.Errorf("written back: %v, want %v", begun, want)
	}
}
