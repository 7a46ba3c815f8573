package files

//lint:file-ignore SA1019 This file is the reason why those methods still exist.

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// Layers of the same chunk in a volume and its clones may share a file through hard links, one per
// layer. Invariants:
//
//   - A shared file is modified only to repair a block. A writer copies it first (Writing), and its
//     needless blocks stay until one layer is left (Freeing).
//   - Layers agree on the blocks that they have in common, because the file has not changed since
//     they linked it.
//   - Before the last layer writes to the file, every other link is durably removed or is no longer
//     referenced by saved metadata.

// Names in the top directory, while a layer gets a copy of its file.
const (
	copyFile   = "layer.tmp"    // the copy
	sharedFile = "layer.shared" // the file that it is of
)

// Share hard-links a layer to the file of another layer of the same chunk, unless it has a file or
// links are unsupported. As with Writing, the caller must exclude other writers.
func (f *Set) Share(from, to chunk.LayerID) error {
	if err := f.writeOut(from); err != nil {
		return fmt.Errorf("share %v: %w", from, err)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.makeDir(to.Ref.Volume); err != nil {
		return err
	}
	f.entered(to.Ref.Volume) // even if it is there, as in use
	for _, id := range []chunk.LayerID{from, to} {
		if file := f.open[id]; file != nil {
			file.own = false
		}
	}
	if err := f.fs.Link(Name(from), Name(to)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("share %v: %w", from, err)
	}
	return nil
}

// Same reports whether two layers share a file. As with Writing, the caller must exclude other
// writers.
func (f *Set) Same(a, b chunk.LayerID) (bool, error) {
	f.mu.RLock()
	file := f.open[b]
	f.mu.RUnlock()
	if file != nil && file.own {
		return false, nil
	}
	same, err := f.fs.Same(Name(a), Name(b))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return same, err
}

// Shared reports whether other layers have the file of a layer, too.
func (f *Set) Shared(id chunk.LayerID) (bool, error) {
	owners, err := f.Owners(id)
	return owners > 1, err
}

// Owners returns how many layers have the file of a layer: 0 if there is none.
func (f *Set) Owners(id chunk.LayerID) (int, error) {
	links, err := f.fs.Links(Name(id))
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	return links, err
}

// ErrShared says that blocks can't be freed, as other layers may need them.
var ErrShared = errors.New("other layers have the same file")

// Freeing is Reading for a caller that frees blocks; Wrote must follow. Its error is ErrShared if
// other layers have the file.
func (f *Set) Freeing(id chunk.LayerID) (*File, error) {
	shared, err := f.Shared(id)
	if err != nil {
		return nil, err
	}
	if shared {
		return nil, ErrShared
	}
	return f.Reading(id)
}

// HasParted reports whether files that layers shared have got fewer of them since the last
// Parted.
func (f *Set) HasParted() bool { return f.parted.Load() }

// Parted is like HasParted, and resets the flag.
func (f *Set) Parted() bool { return f.parted.Swap(false) }

// separate gives a layer a copy of the file that it shares, and forgets file.
// Those that keep the old one may write to it as soon as one of them is left.
// The layer must not get it back then, not by a loss of power either: until its
// new name is durable the old file has one more, which a process that is killed
// leaves to Settle.
func (f *Set) separate(file *File) error {
	name := Name(file.id)
	if err := f.copy(file); err != nil {
		return fmt.Errorf("copy file of %v: %w", file.id, err)
	}
	if err := f.fs.Link(name, sharedFile); err != nil { // refused only if it has very many names
		return err
	}
	if err := f.fs.Rename(copyFile, name); err != nil {
		return err
	}
	if err := f.fs.SyncDir(volumeDir(file.id.Ref.Volume)); err != nil {
		return err
	}
	if err := f.removeAny(sharedFile); err != nil {
		return err
	}
	f.parted.Store(true)
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.open, file.id)
	delete(f.dirty, file)
	f.Release(file)
	return nil
}

// copy makes copyFile, durably. What was written to the original is synced, too,
// for those that keep it.
func (f *Set) copy(file *File) error {
	to, err := f.fs.Create(copyFile)
	if err != nil {
		return err
	}
	defer to.Close()
	for off := int64(0); ; {
		start, end, err := file.file.Data(off)
		if err != nil {
			return err
		}
		if start == end {
			return errors.Join(f.Sync(), to.Sync())
		}
		if err := copyReadable(to, file.file, start, end); err != nil {
			return err
		}
		off = end
	}
}

// copyReadable copies a range, but for blocks that can't be read: their layer
// has lost them in the copy, too, and finds that out as it does here.
func copyReadable(to, from vfs.File, off, end int64) error {
	if from.CopyTo(to, off, end-off) == nil {
		return nil
	}
	block := make([]byte, chunk.BlockSize)
	for ; off < end; off += chunk.BlockSize {
		if from.ReadAt(block, off) != nil {
			continue
		}
		if err := to.WriteAt(block, off); err != nil {
			return err
		}
	}
	return nil
}

// Settle cleans up after a process that was killed in separate. It syncs all volume directories,
// because it cannot know which one was affected.
func (f *Set) Settle() error {
	_, err := f.fs.Links(sharedFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err == nil {
		names, err := f.fs.List(Dir)
		if err != nil {
			return err
		}
		for _, name := range names {
			if err := f.fs.SyncDir(Dir + "/" + name); err != nil {
				return err
			}
		}
	}
	return errors.Join(f.removeAny(sharedFile), f.removeAny(copyFile))
}

// removeAny deletes a name that there may be.
func (f *Set) removeAny(name string) error {
	if err := f.fs.Remove(name); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
