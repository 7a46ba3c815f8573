package main

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// disk counts a store's requests. Every read counts, as if there were no page cache. With discard,
// it drops the writes to data files and reads them as zeros.
type disk struct {
	vfs.FS
	dir     string
	discard bool

	reads, written, discarded, flushes atomic.Uint64

	growing sync.Mutex // serializes size changes of discarded files
}

// holdsData reports whether a file of a store holds blocks, as opposed to metadata.
func holdsData(name string) bool {
	return strings.HasPrefix(name, "slots")
}

func (d *disk) Open(name string) (vfs.File, error)   { return d.wrap(name, d.FS.Open) }
func (d *disk) Create(name string) (vfs.File, error) { return d.wrap(name, d.FS.Create) }

func (d *disk) wrap(name string, open func(string) (vfs.File, error)) (vfs.File, error) {
	f, err := open(name)
	if err != nil {
		return nil, err
	}
	return &file{File: f, disk: d, name: name, discard: d.discard && holdsData(name)}, nil
}

func (d *disk) OpenLog(name string) (vfs.Log, error) {
	l, err := d.FS.OpenLog(name)
	if err != nil {
		return nil, err
	}
	return segment{l, d}, nil
}

func (d *disk) SyncDir(dir string) error {
	d.flushes.Add(1)
	return d.FS.SyncDir(dir)
}

func (d *disk) Space() (vfs.Space, error) {
	space, err := d.FS.Space()
	if d.discard {
		space.Free.Bytes, space.Taken = 1<<45, 1<<45
	}
	return space, err
}

type segment struct {
	vfs.Log
	disk *disk
}

func (s segment) Begin(off int64, p []byte) error {
	s.disk.written.Add(uint64(len(p)))
	s.disk.flushes.Add(1)
	return s.Log.Begin(off, p)
}

type file struct {
	vfs.File
	disk    *disk
	name    string
	discard bool
	size    atomic.Int64 // a lower bound, if discard is set
}

// Descriptor declines, so that every read is counted.
func (f *file) Descriptor() (uintptr, bool) { return 0, false }

// ReadCached declines for data, which is far larger than the page cache.
func (f *file) ReadCached(p []byte, off int64) bool {
	if holdsData(f.name) || !f.File.ReadCached(p, off) {
		return false
	}
	f.disk.reads.Add(1)
	return true
}

func (f *file) ReadAt(p []byte, off int64) error {
	f.disk.reads.Add(1)
	if f.discard {
		clear(p)
		return nil
	}
	return f.File.ReadAt(p, off)
}

func (f *file) WriteAt(p []byte, off int64) error { return f.write(p, off, f.File.WriteAt) }

func (f *file) WriteThrough(p []byte, off int64) error {
	f.disk.flushes.Add(1)
	return f.write(p, off, f.File.WriteThrough)
}

func (f *file) write(p []byte, off int64, write func([]byte, int64) error) error {
	f.disk.written.Add(uint64(len(p)))
	if !f.discard {
		return write(p, off)
	}
	f.disk.discarded.Add(uint64(len(p)))
	return f.grow(off + int64(len(p)))
}

// grow extends a discarded file with a hole, so that the store does not find it truncated.
func (f *file) grow(end int64) error {
	if end <= f.size.Load() {
		return nil
	}
	f.disk.growing.Lock()
	defer f.disk.growing.Unlock()
	size, err := f.Size()
	if err == nil && size < end {
		size, err = end, os.Truncate(filepath.Join(f.disk.dir, f.name), end)
	}
	f.size.Store(size)
	return err
}

func (f *file) Allocate(n int64) error {
	if f.discard {
		return f.grow(n)
	}
	return f.File.Allocate(n)
}

func (f *file) Sync() error {
	f.disk.flushes.Add(1)
	return f.File.Sync()
}

// holdInMemory locks a file in the page cache until release is called.
func holdInMemory(path string) (release func(), err error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	mapped, err := syscall.Mmap(int(f.Fd()), 0, int(info.Size()), syscall.PROT_READ, syscall.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("map %s: %w", path, err)
	}
	release = func() { syscall.Munmap(mapped) }
	if err := syscall.Mlock(mapped); err != nil {
		release()
		return nil, fmt.Errorf("lock %s in memory: %w; run as root, with that much memory free", path, err)
	}
	return release, nil
}

// A footprint is the space that a store's files take, without the journal and the reserve.
type footprint struct {
	data, metadata float64 // bytes
	files          int
}

func footprintOf(dir string) (f footprint, err error) {
	inodes := make(map[uint64]bool)
	err = fs.WalkDir(os.DirFS(dir), ".", func(name string, entry fs.DirEntry, err error) error {
		if name == "journal" || name == "reserve" {
			return fs.SkipDir
		}
		if err != nil || entry.IsDir() {
			return err
		}
		info, err := entry.Info()
		if err != nil {
			return err
		}
		f.files++
		stat := info.Sys().(*syscall.Stat_t)
		switch bytes := float64(stat.Blocks * 512); {
		case inodes[stat.Ino]:
		case holdsData(name):
			f.data += bytes
		default:
			f.metadata += bytes
		}
		inodes[stat.Ino] = true
		return nil
	})
	return f, err
}
