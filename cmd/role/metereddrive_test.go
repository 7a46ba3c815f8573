package role

import (
	"path/filepath"
	"sync/atomic"

	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// A meteredDrive is a directory that poses as a file system of its own, and counts the I/O of its store's data and index.
type meteredDrive struct {
	vfs.FS
	size  uint64
	meter *driveMeter
}

// A driveMeter counts the bytes of several drives.
type driveMeter struct{ data, index fileMeter }

type fileMeter struct{ read, written atomic.Int64 }

func (d meteredDrive) Open(name string) (vfs.File, error) {
	file, err := d.FS.Open(name)
	return d.metered(name, file), err
}

func (d meteredDrive) Create(name string) (vfs.File, error) {
	file, err := d.FS.Create(name)
	return d.metered(name, file), err
}

func (d meteredDrive) metered(name string, file vfs.File) vfs.File {
	switch {
	case file == nil:
		return nil
	case name == "slots":
		return meteredFile{file, &d.meter.data}
	case name == "index":
		return meteredFile{file, &d.meter.index}
	}
	return file
}

// allocated returns the bytes that some files take. A missing one takes none.
func (d meteredDrive) allocated(names ...string) (total uint64) {
	for _, name := range names {
		bytes, _ := d.Allocated(name)
		total += bytes
	}
	return total
}

func (d meteredDrive) Space() (vfs.Space, error) {
	space, err := d.FS.Space()
	space.Taken = 0
	for _, dir := range []string{".", journal.Dir, "reserve"} {
		names, _ := d.List(dir)
		for _, name := range names {
			space.Taken += d.allocated(filepath.Join(dir, name))
		}
	}

	space.Free.Bytes = d.size - min(d.size, space.Taken)
	return space, err
}

type meteredFile struct {
	vfs.File
	meter *fileMeter
}

func (f meteredFile) ReadAt(p []byte, off int64) error {
	f.meter.read.Add(int64(len(p)))
	return f.File.ReadAt(p, off)
}

func (f meteredFile) ReadCached(p []byte, off int64) bool {
	cached := f.File.ReadCached(p, off)
	if cached {
		f.meter.read.Add(int64(len(p)))
	}
	return cached
}

// Descriptor declines, so that no read bypasses the meter.
func (meteredFile) Descriptor() (uintptr, bool) { return 0, false }

func (f meteredFile) WriteAt(p []byte, off int64) error {
	f.meter.written.Add(int64(len(p)))
	return f.File.WriteAt(p, off)
}

func (f meteredFile) WriteThrough(p []byte, off int64) error {
	f.meter.written.Add(int64(len(p)))
	return f.File.WriteThrough(p, off)
}
