// Package vfs abstracts the file system under a store. [Dir] is a real directory, and package
// vfstest has an in-memory one that simulates power failures.
//
// Three more types implement [FS] on top of another one or a directory:
//
//   - [Reserve] frees ballast files when other programs have used the disk's last byte or inode.
//   - [Patient] retries opens that fail because file descriptors ran out. It never retries a failed
//     fsync.
//   - [Overlay] keeps writes in memory and leaves the directory unchanged.
package vfs

import (
	"os"
	"unsafe"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// FS is the file system under a store. Names are slash-separated and relative to the store's
// directory.
//
// A file's name is durable after SyncDir of its directory, and its content after Sync. Until then,
// a power failure may keep any part of either.
type FS interface {
	// Open opens an existing file for reading and writing.
	Open(name string) (File, error)
	// OpenLog opens an existing, fully written file as a journal segment.
	OpenLog(name string) (Log, error)
	// Create creates or truncates a file.
	Create(name string) (File, error)
	// Mkdir creates a directory unless it exists.
	Mkdir(name string) error
	// Rename atomically renames oldname, replacing newname.
	Rename(oldname, newname string) error
	// Link creates newname as a hard link to oldname. It does nothing if newname exists or the file
	// system cannot create the link. Tests use it to build directories of the formats before 7.
	Link(oldname, newname string) error
	// Same reports whether two names refer to the same file.
	Same(a, b string) (bool, error)
	// Links returns a file's link count.
	Links(name string) (int, error)
	// Allocated returns the bytes that a file takes in the file system.
	Allocated(name string) (uint64, error)
	// Remove unlinks a file or removes an empty directory.
	Remove(name string) error
	// List returns the sorted names in a directory, or none if it does not exist.
	List(dir string) ([]string, error)
	// SyncDir makes creations, renames and removals in dir durable.
	SyncDir(dir string) error
	// Lock takes an exclusive lock on name until unlock is called. It fails if another process
	// holds the lock.
	Lock(name string) (unlock func() error, err error)
	// Space returns the file system's usage.
	Space() (Space, error)
	// Database opens or creates the file that bbolt maps and syncs itself.
	Database(name string) (*os.File, error)
}

// Space is the usage of a file system.
type Space struct {
	Free  chunk.Room // available bytes and inodes
	Taken uint64     // bytes used by all programs
	Files uint64     // total inodes; 0 if the file system does not report them
}

// Log is a journal segment with at most one write in flight. Any goroutine may begin a write, and a
// single goroutine awaits them.
type Log interface {
	// Begin starts writing p at off. For O_DIRECT, p must be whole blocks from [Buffer]. It must
	// not change until Await returns. Begin may wait for the drive or its file system.
	Begin(off int64, p []byte) error
	// Await blocks until the current or next write is durable. It reports false if Rouse woke it
	// first.
	Await() (ended bool, err error)
	Rouse()
	Close() error
}

// File is an open file. Offsets and lengths are in bytes.
type File interface {
	// ReadAt fills p. Bytes past the end of the file read as zeros.
	ReadAt(p []byte, off int64) error
	// ReadCached is a ReadAt that does not block (RWF_NOWAIT). It may report false at any time, and
	// p is then undefined.
	ReadCached(p []byte, off int64) bool
	// Descriptor returns the file descriptor for a [Ring], if there is one.
	Descriptor() (fd uintptr, ok bool)
	// WriteAt writes p at off.
	WriteAt(p []byte, off int64) error
	// WriteThrough is a WriteAt that returns when p is durable (RWF_DSYNC). Concurrent calls need
	// separate Files, because Linux reports a write error only once per open file.
	WriteThrough(p []byte, off int64) error
	// PassCache enables O_DIRECT if the file system supports it. Buffers for reads and
	// writes must then satisfy [IsWhole].
	PassCache()
	// Allocate preallocates the first n bytes of an empty file, if the file system supports
	// fallocate.
	Allocate(n int64) error
	// Data returns the next range at or after off that is not a hole. If there is none, start
	// equals end.
	Data(off int64) (start, end int64, err error)
	// Punch deallocates a range, whose content is undefined afterward.
	Punch(off, n int64) error
	// WriteBack starts writeback of a range. It guarantees nothing, but shortens a later Sync.
	WriteBack(off, n int64)
	// Sync makes content and length durable (fdatasync).
	Sync() error
	// Uncache drops a synced range from the page cache, so that the next ReadAt reads the disk. It may drop more.
	// If n is 0, the range ends with the file. The kernel keeps pages that are in use, so only PassCache is certain.
	Uncache(off, n int64)
	// Size returns the length of the file.
	Size() (int64, error)
	Close() error
}

// IsWhole reports whether the address and length of p are block-aligned, as O_DIRECT requires.
func IsWhole(p []byte) bool {
	return (uintptr(unsafe.Pointer(unsafe.SliceData(p)))|uintptr(len(p)))%chunk.BlockSize == 0
}

// Buffer allocates n bytes at a block-aligned address.
func Buffer(n int64) []byte {
	backing := make([]byte, n+chunk.BlockSize)
	skip := -uintptr(unsafe.Pointer(unsafe.SliceData(backing))) % chunk.BlockSize
	return backing[skip:][:n:n]
}
