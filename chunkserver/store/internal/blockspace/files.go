package blockspace

import (
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

const (
	// fileSlots is the number of slot IDs per file. The first of them is never used, which keeps a
	// file below ext4's limit of 16 TiB, and keeps runs of blocks within one file.
	fileSlots = 1 << 26
	maxFiles  = 1 << 32 / fileSlots

	// idleHandles is the number of handles per file that WriteSlots keeps open.
	idleHandles = 2
)

// Files holds the content of a space, in files called NAME, NAME.1, NAME.2 and so on. It is safe
// for concurrent use.
type Files struct {
	fs   vfs.FS
	name string

	opening sync.Mutex
	open    [maxFiles]atomic.Pointer[file]
}

type file struct {
	cached, direct vfs.File
	idle           chan vfs.File // see withOwnHandle
	dirty          atomic.Bool   // written since the last Sync
}

func newFiles(fs vfs.FS, name string) *Files {
	return &Files{fs: fs, name: name}
}

func (f *Files) fileName(n int) string {
	if n == 0 {
		return f.name
	}
	return fmt.Sprintf("%s.%d", f.name, n)
}

// Names returns the names of the open files.
func (f *Files) Names() (names []string) {
	for n := range f.open {
		if f.open[n].Load() != nil {
			names = append(names, f.fileName(n))
		}
	}
	return names
}

// position returns the number of the file that stores a, and the byte offset in it.
func position(a Addr) (n int, off int64) {
	const fileBlocks = fileSlots * chunk.PartBlocks
	return int(a / fileBlocks), (int64(a%fileBlocks) - chunk.PartBlocks) * chunk.BlockSize
}

// locate returns the file that stores a, and the byte offset in it.
func (f *Files) locate(a Addr, create bool) (*file, int64, error) {
	n, off := position(a)
	if open := f.open[n].Load(); open != nil {
		return open, off, nil
	}
	open, err := f.openFile(n, create)
	return open, off, err
}

func (f *Files) openFile(n int, create bool) (*file, error) {
	f.opening.Lock()
	defer f.opening.Unlock()
	if open := f.open[n].Load(); open != nil {
		return open, nil
	}
	cached, err := f.fs.Open(f.fileName(n))
	if create && errors.Is(err, fs.ErrNotExist) {
		if cached, err = f.fs.Create(f.fileName(n)); err != nil {
			return nil, err
		}
		if err = f.fs.SyncDir("."); err != nil {
			cached.Close()
		}
	}
	if err != nil {
		return nil, err
	}
	direct, err := f.openDirect(n)
	if err != nil {
		return nil, errors.Join(err, cached.Close())
	}
	open := &file{cached: cached, direct: direct, idle: make(chan vfs.File, idleHandles)}
	f.open[n].Store(open)
	return open, nil
}

func (f *Files) openDirect(n int) (vfs.File, error) {
	direct, err := f.fs.Open(f.fileName(n))
	if err == nil {
		direct.PassCache()
	}
	return direct, err
}

// end opens the existing files, and returns the number of slot IDs that they span. The first file
// must exist.
func (f *Files) end() (end uint64, err error) {
	for n := range maxFiles {
		open, err := f.openFile(n, false)
		if n > 0 && errors.Is(err, fs.ErrNotExist) {
			break
		}
		if err != nil {
			return 0, err
		}
		size, err := open.cached.Size()
		if err != nil {
			return 0, err
		}
		end = uint64(n)*fileSlots + 1 + uint64(size+chunk.PartSize-1)/chunk.PartSize
	}
	return end, nil
}

// Length returns the number of blocks in the first file, including holes, or 0 if that is unknown. They begin
// at First(1).
func (f *Files) Length() int64 {
	open := f.open[0].Load()
	if open == nil {
		return 0
	}
	size, err := open.cached.Size()
	if err != nil {
		return 0
	}
	return size / chunk.BlockSize
}

// ErrBadSector marks a read error that is specific to the blocks that were read.
var ErrBadSector = errors.New("bad sector")

// Diagnose calls read. Linux reports a bad sector and an unreachable device with the same error, so
// after a failure it calls probe, which must read something else from the device, and then read
// again. Only if the probe succeeds between two failures is the error an [ErrBadSector].
func Diagnose(read, probe func() error) error {
	err := read()
	if err == nil || probe() != nil {
		return err
	}
	if err = read(); err == nil || vfs.WantsDescriptor(err) || errors.Is(err, unix.ENOMEM) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrBadSector, err)
}

// Read reads consecutive blocks through the page cache.
func (f *Files) Read(p []byte, a Addr) error {
	open, off, err := f.locate(a, false)
	if err != nil {
		return err
	}
	return open.cached.ReadAt(p, off)
}

// ReadDirect reads consecutive blocks with O_DIRECT. p must satisfy [vfs.IsWhole].
func (f *Files) ReadDirect(p []byte, a Addr) error {
	open, off, err := f.locate(a, false)
	if err != nil {
		return err
	}
	return open.direct.ReadAt(p, off)
}

// ReadCached is a Read that reports false instead of waiting for the disk.
func (f *Files) ReadCached(p []byte, a Addr) bool {
	n, off := position(a)
	open := f.open[n].Load()
	return open != nil && open.cached.ReadCached(p, off)
}

// Prefetch starts reading n consecutive blocks into the page cache.
func (f *Files) Prefetch(prefetch *vfs.Prefetch, a Addr, n int) {
	number, off := position(a)
	if open := f.open[number].Load(); open != nil {
		prefetch.Start(open.cached, off, int64(n)*chunk.BlockSize)
	}
}

// Uncache drops a block from the page cache, so that the next Read sees the disk.
func (f *Files) Uncache(a Addr) {
	n, off := position(a)
	if open := f.open[n].Load(); open != nil {
		open.cached.Uncache(off, chunk.BlockSize)
	}
}

// Start is a Read on a ring; see [vfs.Ring.Start].
func (f *Files) Start(ring *vfs.Ring, p []byte, a Addr, done func(filled bool)) {
	n, off := position(a)
	if open := f.open[n].Load(); open != nil {
		ring.Start(open.cached, p, off, done)
	} else {
		done(false)
	}
}

// Write writes consecutive blocks to the page cache. They are durable after the next Sync.
func (f *Files) Write(p []byte, a Addr) error {
	open, off, err := f.locate(a, true)
	if err != nil {
		return err
	}
	defer open.dirty.Store(true)
	return open.cached.WriteAt(p, off)
}

// WriteBlocks writes single blocks, which must satisfy [vfs.IsWhole], to ascending addresses. They are
// durable after the next Sync. It uses O_DIRECT if it can. That takes a third of the CPU time, and no
// dirty folio can overlap a slot that WriteSlots is writing. For pause, see [vfs.WriteBatch].
func (f *Files) WriteBlocks(order []Addr, content [][]byte, pause func()) error {
	for len(order) > 0 {
		open, _, err := f.locate(order[0], true)
		if err != nil {
			return err
		}
		var runs []vfs.Write
		for file, _ := position(order[0]); len(order) > 0; {
			number, off := position(order[0])
			if number != file {
				break
			}
			n := 1
			for n < min(len(order), chunk.PartBlocks) && order[n] == order[0]+Addr(n) {
				n++
			}
			runs, order, content = append(runs, vfs.Write{Off: off, Buffers: content[:n]}), order[n:], content[n:]
		}
		if err := open.write(runs, pause); err != nil {
			return err
		}
	}
	return nil
}

func (f *file) write(runs []vfs.Write, pause func()) error {
	defer f.dirty.Store(true)
	if runs = vfs.WriteBatch(f.direct, runs, pause); len(runs) == 0 {
		return nil
	}
	staging := buffer.Take(chunk.PartSize)
	defer buffer.Give(staging)
	for _, run := range runs {
		joined := staging[:0]
		for _, block := range run.Buffers {
			joined = append(joined, block...)
		}
		if err := f.cached.WriteAt(joined, run.Off); err != nil {
			return err
		}
	}
	f.cached.WriteBack(0, 0) // starts writing the whole file, which shortens the next Sync
	return nil
}

// Sync makes all completed calls of Write and WriteBlocks durable. Calls must not overlap.
func (f *Files) Sync() error {
	for n := range f.open {
		if open := f.open[n].Load(); open != nil && open.dirty.Swap(false) {
			if err := open.cached.Sync(); err != nil {
				return fmt.Errorf("sync %s: %w", f.fileName(n), err)
			}
		}
	}
	return nil
}

// Drain waits until the drive has written what its cache holds of the file that stores a. It may
// overlap Sync, and does not replace it.
func (f *Files) Drain(a Addr) error {
	n, _ := position(a)
	return f.withOwnHandle(n, vfs.File.Sync)
}

// ReadSlots returns the content of slots.
func (f *Files) ReadSlots(in []slots.ID) ([]byte, error) {
	data := make([]byte, len(in)*chunk.PartSize)
	for i, id := range in {
		if err := f.Read(data[i*chunk.PartSize:][:chunk.PartSize], First(id)); err != nil {
			return nil, fmt.Errorf("read slot %d: %w", id, err)
		}
	}
	return data, nil
}

// punch returns n consecutive blocks to the file system.
func (f *Files) punch(a Addr, n int) error {
	number, off := position(a)
	if open := f.open[number].Load(); open != nil {
		return open.cached.Punch(off, int64(n)*chunk.BlockSize)
	}
	return nil
}

// Close closes the files, which must not be in use.
func (f *Files) Close() (err error) {
	for n := range f.open {
		if open := f.open[n].Load(); open != nil {
			for range len(open.idle) {
				err = errors.Join(err, (<-open.idle).Close())
			}
			err = errors.Join(err, open.cached.Close(), open.direct.Close())
		}
	}
	return err
}
