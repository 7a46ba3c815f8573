package store

import (
	"sync/atomic"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// A rottenDrive has a corrupt first block of data, below a page cache that never drops its intact copy.
type rottenDrive struct {
	vfs.FS
	drops atomic.Int32 // requests to drop it
}

type rottenFile struct {
	vfs.File
	drive  *rottenDrive
	direct bool
}

func (d *rottenDrive) Open(name string) (vfs.File, error) {
	file, err := d.FS.Open(name)
	if err == nil && name == files.SlotFile {
		file = &rottenFile{File: file, drive: d}
	}
	return file, err
}

func (f *rottenFile) PassCache()         { f.direct = true }
func (f *rottenFile) Uncache(_, _ int64) { f.drive.drops.Add(1) }

func (f *rottenFile) ReadAt(p []byte, off int64) error {
	err := f.File.ReadAt(p, off)
	if f.direct && off == 0 {
		p[0]++
	}
	return err
}

func TestScrubDistrustsPageCache(t *testing.T) {
	t.Parallel()
	drive := new(rottenDrive)
	r := newRig(t, func(o *Options) { drive.FS, o.FS = o.FS, drive })
	r.apply(writeOp(ref10, 1, 0, distinct(1, 3)))

	var found []Finding
	report := func(f Finding) { found = append(found, f) }
	must(t, r.Check(t.Context(), report))
	if len(found) != 1 || drive.drops.Load() != 1 {
		t.Errorf("the scrub has found %v, and dropped %d cached blocks", found, drive.drops.Load())
	}

	found = nil
	r.apply(writeOp(ref10, 1, 0, distinct(7, 3)))
	must(t, r.checkChunk(t.Context(), ref10, report, unpaced))
	if len(found) > 0 {
		t.Errorf("the scrub takes blocks that await their write-back for corrupt: %v", found)
	}
}
