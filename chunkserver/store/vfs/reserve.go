package vfs

import (
	"errors"
	"fmt"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Reserve is an FS that holds ballast files against a full disk. Other programs may use the disk's
// last byte or inode, yet a store must still apply accepted writes, open, and delete data. When an
// operation fails with ENOSPC or EDQUOT, Reserve deletes a ballast file and retries.
type Reserve struct {
	FS

	mu   sync.Mutex
	held []string // Invariant: all ballast files, except one being created
}

const (
	reserveDir = "reserve"
	// reserveBytes is the size of each ballast file, which also holds one inode.
	reserveBytes = 1 << 20
	// SharesOfFiles limits reserves to 1/SharesOfFiles of the file system's inodes.
	SharesOfFiles = 8
)

// HoldReserve wraps fs in a Reserve that adopts the existing ballast files.
func HoldReserve(fs FS) (*Reserve, error) {
	r := &Reserve{FS: fs}
	names, err := fs.List(reserveDir)
	for _, name := range names {
		err = errors.Join(err, r.adopt(reserveDir+"/"+name))
	}
	if err != nil {
		return nil, fmt.Errorf("open the space reserve: %w", err)
	}
	return r, nil
}

// adopt adds a file to the reserve, or deletes it if a crash left it incomplete.
func (r *Reserve) adopt(name string) error {
	file, err := r.FS.Open(name)
	if err != nil {
		return err
	}
	size, err := file.Size()
	if err := errors.Join(err, file.Close()); err != nil {
		return err
	}
	if size != reserveBytes {
		return r.FS.Remove(name)
	}
	r.held = append(r.held, name)
	return nil
}

// Room returns the bytes and inodes that the reserve holds.
func (r *Reserve) Room() chunk.Room {
	r.mu.Lock()
	defer r.mu.Unlock()
	return chunk.Room{Bytes: uint64(len(r.held)) * reserveBytes, Files: uint64(len(r.held))}
}

// Yields deletes one ballast file if err means that the disk is full, and reports whether it did.
// The caller should then retry.
func (r *Reserve) Yields(err error) bool {
	if !errors.Is(err, unix.ENOSPC) && !errors.Is(err, unix.EDQUOT) {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	last := len(r.held) - 1
	if last < 0 || r.FS.Remove(r.held[last]) != nil {
		return false
	}
	r.held = r.held[:last]
	return true
}

// Fill grows the reserve to n bytes, provided that this takes at most half of the free space.
func (r *Reserve) Fill(n int64) error {
	added, err := r.grow(int(n / reserveBytes))
	if !added {
		return err
	}
	return errors.Join(err, r.FS.SyncDir(reserveDir), r.FS.SyncDir(".")) // without mu, which writes need for Room
}

// grow creates ballast files until there are limit of them, and reports whether it added any. It
// does not sync the directory.
func (r *Reserve) grow(limit int) (added bool, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	before := len(r.held)
	if before >= limit {
		return false, nil
	}
	space, err := r.FS.Space()
	if err != nil {
		return false, err
	}
	if space.Files > 0 {
		limit = min(limit, int(space.Files/SharesOfFiles))
	}
	lacking := uint64(max(0, limit-before))
	if space.Free.Bytes/2 < lacking*reserveBytes || space.Free.Files/2 < lacking {
		return false, nil
	}
	err = r.FS.Mkdir(reserveDir)
	for i := 0; err == nil && len(r.held) < limit; i++ {
		if name := fmt.Sprintf("%s/%03d", reserveDir, i); !slices.Contains(r.held, name) {
			err = r.add(name)
		}
	}
	return len(r.held) > before, err
}

// add creates a ballast file. mu must be held.
func (r *Reserve) add(name string) error {
	file, err := r.FS.Create(name)
	if err != nil {
		return err
	}
	if err := errors.Join(file.Allocate(reserveBytes), file.Close()); err != nil {
		return errors.Join(err, r.FS.Remove(name))
	}
	r.held = append(r.held, name)
	return nil
}

func (r *Reserve) Open(name string) (File, error) { return r.opened(r.FS.Open(name)) }

func (r *Reserve) Create(name string) (File, error) {
	file, err := r.FS.Create(name)
	for r.Yields(err) {
		file, err = r.FS.Create(name)
	}
	return r.opened(file, err)
}

func (r *Reserve) opened(file File, err error) (File, error) {
	if err != nil {
		return nil, err
	}
	return &reservedFile{file, r}, nil
}

func (r *Reserve) Mkdir(name string) error {
	err := r.FS.Mkdir(name)
	for r.Yields(err) {
		err = r.FS.Mkdir(name)
	}
	return err
}

func (r *Reserve) Rename(oldname, newname string) error {
	err := r.FS.Rename(oldname, newname)
	for r.Yields(err) {
		err = r.FS.Rename(oldname, newname)
	}
	return err
}

func (r *Reserve) Link(oldname, newname string) error {
	err := r.FS.Link(oldname, newname)
	for r.Yields(err) {
		err = r.FS.Link(oldname, newname)
	}
	return err
}

// reservedFile is a file whose writes draw on the reserve. Sync is never retried, because a failed
// fsync may have dropped dirty pages.
type reservedFile struct {
	File
	reserve *Reserve
}

// WithoutReserve returns the same open file, but its writes fail on a full disk instead of drawing on
// a [Reserve].
func WithoutReserve(file File) File {
	if reserved, ok := file.(*reservedFile); ok {
		return reserved.File
	}
	return file
}

func (f *reservedFile) WriteAt(p []byte, off int64) error {
	err := f.File.WriteAt(p, off)
	for f.reserve.Yields(err) {
		err = f.File.WriteAt(p, off)
	}
	return err
}

// Punch may need space too, to split an extent.
func (f *reservedFile) Punch(off, n int64) error {
	err := f.File.Punch(off, n)
	for f.reserve.Yields(err) {
		err = f.File.Punch(off, n)
	}
	return err
}
