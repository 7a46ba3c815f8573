package vfs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Overlay is a copy-on-write view of a stopped store's directory. Writes stay in memory. Renames
// and removals are ignored, because recovery never revisits a name that it has changed. An Overlay
// is not safe for concurrent use.
type Overlay struct {
	osFS
	written map[string]pages  // by name
	links   map[string]string // simulated hard links, from new name to name on disk
}

// pages holds the written blocks of a file by block number.
type pages map[int64]*[chunk.BlockSize]byte

// NewOverlay returns an Overlay of dir.
func NewOverlay(dir string) *Overlay {
	return &Overlay{osFS: osFS{dir: dir}, written: make(map[string]pages), links: make(map[string]string)}
}

func (o *Overlay) Open(name string) (File, error) {
	f, err := os.Open(o.path(o.linked(name)))
	written := o.written[name]
	if errors.Is(err, fs.ErrNotExist) && written != nil {
		return &overlayFile{nil, written}, nil
	}
	if err != nil {
		return nil, err
	}
	if written == nil {
		written = make(pages)
		o.written[name] = written
	}
	return &overlayFile{&osFile{f, otherDrives}, written}, nil
}

func (o *Overlay) OpenLog(name string) (Log, error) {
	f, err := o.Open(name)
	return newBlockingLog(f), err
}

func (o *Overlay) Create(name string) (File, error) {
	o.written[name] = make(pages)
	return &overlayFile{nil, o.written[name]}, nil
}

// linked resolves a simulated hard link to the name on disk.
func (o *Overlay) linked(name string) string {
	if other, ok := o.links[name]; ok {
		return other
	}
	return name
}

func (o *Overlay) Link(oldname, newname string) error {
	file, err := o.Open(newname)
	if err == nil {
		return file.Close()
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if len(o.written[oldname]) == 0 {
		o.links[newname] = o.linked(oldname)
	}
	return nil
}

// Same reports false if either name has been written, because the write is not visible under the
// other.
func (o *Overlay) Same(a, b string) (bool, error) {
	if len(o.written[a])+len(o.written[b]) > 0 {
		return false, nil
	}
	return o.osFS.Same(o.linked(a), o.linked(b))
}

// Links reports every file as unshared, because writes are not visible under other names.
func (*Overlay) Links(string) (int, error) { return 1, nil }

func (*Overlay) Mkdir(string) error          { return nil }
func (*Overlay) Rename(string, string) error { return nil }
func (*Overlay) Remove(string) error         { return nil }
func (*Overlay) SyncDir(string) error        { return nil }

func (o *Overlay) Database(name string) (*os.File, error) { return os.Open(o.path(name)) }

// Lock takes a shared lock, which excludes a running store but not other inspections.
func (o *Overlay) Lock(name string) (func() error, error) {
	f, err := os.Open(o.path(name))
	if errors.Is(err, fs.ErrNotExist) {
		return func() error { return nil }, nil // no store was ever opened here
	}
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB); err != nil {
		f.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, fmt.Errorf("%s is in use: stop its chunkserver first", o.dir)
		}
		return nil, fmt.Errorf("lock %s: %w", f.Name(), err)
	}
	return func() error { return errors.Join(unix.Flock(int(f.Fd()), unix.LOCK_UN), f.Close()) }, nil
}

// overlayFile is a file on disk with in-memory writes on top.
type overlayFile struct {
	base    *osFile // nil if the file is not on disk
	written pages
}

func (f *overlayFile) ReadAt(p []byte, off int64) error {
	if f.base == nil {
		clear(p)
	} else if err := f.base.ReadAt(p, off); err != nil {
		return err
	}
	if len(f.written) == 0 {
		return nil
	}
	for at := off &^ (chunk.BlockSize - 1); at < off+int64(len(p)); at += chunk.BlockSize {
		if page := f.written[at/chunk.BlockSize]; page != nil {
			copy(p[max(0, at-off):], page[max(0, off-at):])
		}
	}
	return nil
}

func (f *overlayFile) ReadCached([]byte, int64) bool { return false }

func (f *overlayFile) Descriptor() (uintptr, bool) { return 0, false }

// WriteAt accepts only whole blocks, which is how layers are written.
func (f *overlayFile) WriteAt(p []byte, off int64) error {
	if off%chunk.BlockSize != 0 || len(p)%chunk.BlockSize != 0 {
		return fmt.Errorf("%w: %d bytes at %d are not whole blocks", chunk.ErrInvalid, len(p), off)
	}
	for ; len(p) > 0; p, off = p[chunk.BlockSize:], off+chunk.BlockSize {
		page := [chunk.BlockSize]byte(p)
		f.written[off/chunk.BlockSize] = &page
	}
	return nil
}

func (f *overlayFile) WriteThrough(p []byte, off int64) error { return f.WriteAt(p, off) }

func (f *overlayFile) PassCache() {}

func (f *overlayFile) Data(off int64) (start, end int64, err error) {
	end, err = f.Size()
	return off, max(off, end), err
}

func (f *overlayFile) Allocate(int64) error     { return nil }
func (f *overlayFile) Punch(off, n int64) error { return nil }
func (f *overlayFile) WriteBack(off, n int64)   {}
func (f *overlayFile) Sync() error              { return nil }

func (f *overlayFile) Uncache(off, n int64) {
	if f.base != nil {
		f.base.Uncache(off, n)
	}
}

func (f *overlayFile) Size() (int64, error) {
	if f.base == nil {
		return 0, nil
	}
	return f.base.Size()
}

func (f *overlayFile) Close() error {
	if f.base == nil {
		return nil
	}
	return f.base.Close()
}
