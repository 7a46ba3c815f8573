package files

import (
	"bytes"
	"log/slog"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/internal/testseed"
)

// counted is a file system that counts writes.
type counted struct {
	vfs.FS
	writes *int
}

type countedFile struct {
	vfs.File
	writes *int
}

func (c counted) Create(name string) (vfs.File, error) {
	file, err := c.FS.Create(name)
	return countedFile{file, c.writes}, err
}

func (c countedFile) WriteAt(p []byte, off int64) error {
	*c.writes++
	return c.File.WriteAt(p, off)
}

// Overwritten and adjacent small writes reach the file in one write when it is synced.
func TestSmallPiecesAreWrittenTogether(t *testing.T) {
	d, writes := vfstest.NewDisk(), 0
	must(t, d.Mkdir(Dir))
	f := New(counted{d, &writes}, 10, 1<<20, slog.New(slog.DiscardHandler))
	defer f.Close()
	for b := range 10 {
		write(t, f, layerOf(1), 5+b, 1, 1)
		write(t, f, layerOf(1), 5+b, 1, 2)
	}
	write(t, f, layerOf(1), 100, 1, 3)
	expect(t, f, layerOf(1), 5, 10, 2)
	if writes != 0 || f.Unwritten() != 11*chunk.BlockSize {
		t.Errorf("%d writes before the sync, %d bytes in memory", writes, f.Unwritten())
	}
	must(t, f.Sync())
	if writes != 2 || f.Unwritten() != 0 {
		t.Errorf("%d writes, want 2; %d bytes are left in memory", writes, f.Unwritten())
	}
	expect(t, f, layerOf(1), 4, 1, 0)
	expect(t, f, layerOf(1), 5, 10, 2)
	expect(t, f, layerOf(1), 100, 1, 3)
}

// After any sequence of operations, reads return the latest data and memory stays within its
// limit.
func TestUnwrittenBlocksAreSeen(t *testing.T) {
	const blocks, most = 24, 16
	d := vfstest.NewDisk()
	must(t, d.Mkdir(Dir))
	f := New(d, 10, most*chunk.BlockSize, slog.New(slog.DiscardHandler))
	defer f.Close()
	rng := testseed.Rand(t, 0)
	var want [3][blocks]byte
	for volume := range want {
		write(t, f, layerOf(chunk.VolumeID(volume+1)), 0, blocks, 0)
	}
	for i := range 5000 {
		volume := rng.IntN(len(want))
		id, first := layerOf(chunk.VolumeID(volume+1)), rng.IntN(blocks)
		n, b := 1+rng.IntN(min(blocks-first, 20)), byte(i)
		switch rng.IntN(20) {
		case 0:
			must(t, f.Sync())
		case 1:
			must(t, f.Remove(id))
			write(t, f, id, 0, blocks, b)
			want[volume] = [blocks]byte(bytes.Repeat([]byte{b}, blocks))
		case 2:
			other := (volume + 1) % len(want)
			to := layerOf(chunk.VolumeID(other + 1))
			must(t, f.Remove(to))
			must(t, f.Share(id, to))
			want[other] = want[volume]
		case 3, 4, 5, 6, 7:
			file, err := f.Reading(id)
			must(t, err)
			p := make([]byte, n*chunk.BlockSize)
			must(t, file.Read(p, first))
			f.Release(file)
			for j := range n {
				if p[j*chunk.BlockSize] != want[volume][first+j] || p[(j+1)*chunk.BlockSize-1] != want[volume][first+j] {
					t.Fatalf("step %d: block %d of %v is %d, want %d", i, first+j, id, p[j*chunk.BlockSize], want[volume][first+j])
				}
			}
		default:
			write(t, f, id, first, n, b)
			copy(want[volume][first:], bytes.Repeat([]byte{b}, n))
		}
		if f.Unwritten() < 0 || f.Unwritten() >= most*chunk.BlockSize {
			t.Fatalf("step %d: %d bytes are in memory only", i, f.Unwritten())
		}
	}
}
