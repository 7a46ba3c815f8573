// Package files stores the blocks of layers. Each layer has a sparse file, with block b at offset b
// times the block size. Whole parts are stored in the slots of one common file (slots.go). Package
// layer records which blocks hold data, where, and with which checksums. The rest of a file is
// undefined, and may be past its end.
//
// It implements the formats before 7. The store only lists their files, with [Set.Volumes] and
// [Set.Layers]. The other methods of Set are deprecated.
//
// Invariants:
//
//   - A written file stays open until it is synced, because a descriptor opened later may never see
//     the writeback error.
//   - After one fsync fails, all later syncs fail.
//   - Buffered blocks are written before their file is synced, copied or shared (unwritten.go).
//   - A file that several layers share is not modified: a writer copies it first (share.go).
//   - An open that fails for lack of a file descriptor is retried, and pending syncs stay listed
//     meanwhile.
package files

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// A Set holds the files of a store's layers, of which it keeps some open.
type Set struct {
	fs    *vfs.Patient
	limit int

	// syncing is held from the moment that files are no longer marked dirty
	// until they are synced. Before mu.
	syncing sync.Mutex
	failed  error // of the first sync that failed; syncing guards it

	mu    sync.RWMutex
	open  map[chunk.LayerID]*File
	dirty map[*File]struct{}          // Invariant: all files written since they were last synced
	dirs  map[string]struct{}         // directories whose entries are not synced
	made  map[chunk.VolumeID]struct{} // directories that are known to exist

	unwritten atomic.Int64 // bytes that files have yet to be written
	most      int64        // of these, about

	parted atomic.Bool // a file that layers shared has fewer of them

	slots   vfs.File    // nil if the store has none
	punched atomic.Bool // since it was last synced
	past    vfs.File    // the same file, past the cache
	lane    lane        // to the same file
}

// New returns the files of layers in fs, of which about limit are held open, and about
// unwritten bytes in memory only.
func New(fs vfs.FS, limit int, unwritten int64, log *slog.Logger) *Set {
	f := &Set{
		limit: limit,
		most:  unwritten,
		open:  make(map[chunk.LayerID]*File),
		dirty: make(map[*File]struct{}),
		dirs:  make(map[string]struct{}),
		made:  make(map[chunk.VolumeID]struct{}),
		lane:  newLane(),
	}
	f.fs = &vfs.Patient{FS: fs, Patience: vfs.Patience{Log: log, Shed: f.Shed}}
	return f
}

// FS returns the file system, on which files of layers are closed when a caller needs a file
// descriptor.
func (f *Set) FS() *vfs.Patient { return f.fs }

// Reading returns the file of a layer; Release must follow. The error is
// fs.ErrNotExist if there is none.
func (f *Set) Reading(id chunk.LayerID) (*File, error) {
	if file := f.Opened(id); file != nil {
		return file, nil
	}
	return f.use(id, false)
}

// Opened is Reading for a caller that must not wait: it returns nil unless the file is open.
func (f *Set) Opened(id chunk.LayerID) *File {
	f.mu.RLock()
	defer f.mu.RUnlock()
	file := f.open[id]
	if file == nil {
		return nil
	}
	file.users.Add(1)
	if !file.used.Load() {
		file.used.Store(true)
	}
	return file
}

// Writing returns a layer's file for writing, creating or unsharing it if necessary. The caller
// must call Wrote, and must exclude other writers to chunks with the same index.
func (f *Set) Writing(id chunk.LayerID) (*File, error) {
	file, err := f.Repairing(id)
	if err != nil || file.own {
		return file, err
	}
	links, err := f.fs.Links(Name(id))
	if err == nil && links == 1 {
		file.own = true
		return file, nil
	}
	if err == nil {
		err = f.separate(file)
	}
	f.Release(file)
	if err != nil {
		return nil, err
	}
	return f.Writing(id)
}

// Repairing is Writing for a caller that writes only what all layers that have the file
// take to be there.
func (f *Set) Repairing(id chunk.LayerID) (*File, error) {
	if err := f.limitDirty(); err != nil {
		return nil, err
	}
	return f.use(id, true)
}

// use opens a file unless it is open. While there is no file descriptor for it, others go
// on with those that are.
func (f *Set) use(id chunk.LayerID, create bool) (*File, error) {
	waits := vfs.Patience{Log: f.fs.Log, Shed: func() {
		_ = f.Sync() // what is dirty must stay open; the next checkpoint is told if this fails
		f.Shed()
	}}
	return vfs.Patiently(waits, func() (*File, error) {
		f.mu.Lock()
		defer f.mu.Unlock()
		return f.useNow(id, create)
	})
}

// useNow is use that does not wait. mu must be held.
func (f *Set) useNow(id chunk.LayerID, create bool) (*File, error) {
	file := f.open[id]
	if file == nil {
		f.closeIdle(f.limit)
		opened, err := f.fs.FS.Open(Name(id)) // not patiently
		created := create && errors.Is(err, fs.ErrNotExist)
		if created {
			opened, err = f.create(id)
		}
		if err != nil {
			return nil, err
		}
		if create {
			// Even if it is there: the process that made it may have been
			// killed before it synced the directories.
			f.entered(id.Ref.Volume)
		}
		file = &File{set: f, file: opened, id: id, own: created}
		f.open[id] = file
	}
	file.users.Add(1)
	file.used.Store(true)
	return file, nil
}

// create makes a file and the directory for it. mu must be held.
func (f *Set) create(id chunk.LayerID) (vfs.File, error) {
	if err := f.makeDir(id.Ref.Volume); err != nil {
		return nil, err
	}
	return f.fs.FS.Create(Name(id))
}

// makeDir makes the directory of a volume. mu must be held.
func (f *Set) makeDir(volume chunk.VolumeID) error {
	if _, ok := f.made[volume]; ok {
		return nil
	}
	if err := f.fs.Mkdir(volumeDir(volume)); err != nil {
		return err
	}
	f.made[volume] = struct{}{}
	return nil
}

// entered notes that the directory of a volume has a name that is not synced.
// mu must be held.
func (f *Set) entered(volume chunk.VolumeID) {
	f.dirs[volumeDir(volume)] = struct{}{}
	f.dirs[Dir] = struct{}{}
}

// Release ends a use for reading.
func (f *Set) Release(file *File) {
	if file.set == nil {
		inSlots.Put(file)
		return
	}
	if file.users.Add(-1) < 0 {
		file.file.Close()
	}
}

// Wrote ends a use for writing. The file is marked dirty only now: a sync
// that ran meanwhile may have missed what was written.
func (f *Set) Wrote(file *File) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.open[file.id] == file {
		f.dirty[file] = struct{}{}
	}
	f.Release(file)
}

// Shed closes all files that are not dirty and have no users.
func (f *Set) Shed() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.closeIdle(0)
}

// closeIdle closes files until fewer than limit are open: those that are not dirty,
// have no users, and were not used lately. mu must be held.
func (f *Set) closeIdle(limit int) {
	for range 2 {
		for id, file := range f.open {
			if len(f.open) < limit {
				return
			}
			if _, dirty := f.dirty[file]; !dirty && file.users.Load() == 0 && !file.used.Swap(false) {
				delete(f.open, id)
				file.file.Close()
			}
		}
	}
}

// limitDirty syncs all files if too many are dirty.
func (f *Set) limitDirty() error {
	if f.Dirty() < f.limit {
		return nil
	}
	return f.Sync()
}

// Dirty returns the number of files that are not synced.
func (f *Set) Dirty() int {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return len(f.dirty)
}

// syncers is the number of files synced concurrently. More would finish sooner, because they share
// the file system's journal commits, but would delay the store's own journal writes.
const syncers = 2

// Sync makes all earlier writes durable. After one failure it always fails: Linux reports a
// writeback error only once, and not necessarily to the checkpoint that depends on it.
func (f *Set) Sync() error {
	f.syncing.Lock()
	defer f.syncing.Unlock()
	if f.failed == nil {
		f.failed = f.syncDirty()
	}
	return f.failed
}

// syncDirty syncs the files and directories that need it. syncing must be held.
func (f *Set) syncDirty() error {
	f.mu.Lock()
	work := make(chan *File, len(f.dirty))
	for file := range f.dirty {
		file.users.Add(1) // keeps it open
		work <- file
	}
	close(work)
	clear(f.dirty)
	dirs := f.dirs
	f.dirs = make(map[string]struct{})
	f.mu.Unlock()

	errs := make(chan error, syncers)
	for range syncers {
		go func() {
			var failure error
			for file := range work {
				if err := cmp.Or(file.writeOut(), file.file.Sync()); err != nil {
					failure = fmt.Errorf("sync %v: %w", file.id, err)
					f.Wrote(file) // closing it would drop its buffered blocks
				} else {
					f.Release(file)
				}
			}
			errs <- failure
		}()
	}
	var failure error
	for range syncers {
		failure = errors.Join(failure, <-errs)
	}
	if f.punched.Swap(false) {
		failure = errors.Join(failure, f.slots.Sync())
	}
	for dir := range dirs {
		if err := f.fs.SyncDir(dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
			failure = errors.Join(failure, fmt.Errorf("sync directory %s: %w", dir, err))
		}
	}
	return failure
}

// Linger keeps a layer's file open until the result is called. If the file is removed meanwhile, the
// file system frees it within that call, and not within Remove, for which all other files wait.
func (f *Set) Linger(id chunk.LayerID) (end func()) {
	file, err := f.fs.FS.Open(Name(id)) // not patiently
	if err != nil {
		return func() {}
	}
	return func() { file.Close() }
}

// Remove deletes the file of a layer, and the volume's directory with the
// last one. It is fine if there is none.
func (f *Set) Remove(id chunk.LayerID) error {
	if file := f.Opened(id); file != nil {
		file.forget(0, chunk.Blocks)
		f.Release(file)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if file := f.open[id]; file != nil {
		delete(f.open, id)
		delete(f.dirty, file)
		f.Release(file) // the last user closes it
	}
	if links, err := f.fs.Links(Name(id)); err == nil && links > 1 {
		f.parted.Store(true)
	}
	if err := f.fs.Remove(Name(id)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove %v: %w", id, err)
	}
	dir := volumeDir(id.Ref.Volume)
	f.dirs[dir] = struct{}{}
	// It stays while other files are in it. If it is gone already, a process that
	// was killed may not have made that durable.
	if err := f.fs.Remove(dir); err == nil || errors.Is(err, fs.ErrNotExist) {
		delete(f.made, id.Ref.Volume)
		f.dirs[Dir] = struct{}{}
	}
	return nil
}

// Close closes all files. None may be in use.
func (f *Set) Close() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	var failure error
	for _, file := range f.open {
		failure = errors.Join(failure, file.file.Close())
	}
	clear(f.open)
	clear(f.dirty)
	return errors.Join(failure, f.closeSlots())
}
