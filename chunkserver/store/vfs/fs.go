// Package vfs is the file system below a store: a directory of the machine
// ([Dir]), or one in memory at which tests lose power (package vfstest).
//
// Three layers can lie above it, each of which is an [FS] again:
//
//   - [Reserve] finds room where others have filled the disk to the last byte
//     and inode.
//   - [Patient] waits for a file descriptor where there is none. An open that
//     fails for want of one is tried again; a sync that has failed never is.
//   - [Overlay] reads a directory as if it could be written, and changes nothing.
package vfs

import (
	"os"
	"unsafe"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// FS is the file system below a store, and the seam at which tests lose
// power. Names are relative to the store's directory, with forward slashes.
//
// A file's name is durable once SyncDir of its directory has returned, its
// content once Sync has; until then a loss of power may keep any part of it.
type FS interface {
	// Open opens an existing file for reading and writing.
	Open(name string) (File, error)
	// OpenLog opens an existing file, all of it written, for a journal.
	OpenLog(name string) (Log, error)
	// Create makes a file, or empties an existing one.
	Create(name string) (File, error)
	// Mkdir makes a directory unless it exists.
	Mkdir(name string) error
	// Rename replaces newname by oldname atomically.
	Rename(oldname, newname string) error
	// Link makes newname another name of the file oldname, unless there is a
	// newname, or the file system can't.
	Link(oldname, newname string) error
	// Same reports whether two names are of the same file.
	Same(a, b string) (bool, error)
	// Links returns the number of names that a file has.
	Links(name string) (int, error)
	// Remove deletes an empty directory, or a name, and with its last name
	// the file.
	Remove(name string) error
	// List returns the names in a directory, sorted; none if it does not exist.
	List(dir string) ([]string, error)
	// SyncDir makes creations, renames and removals in dir durable.
	SyncDir(dir string) error
	// Lock keeps every other process from locking name, until the returned
	// function is called.
	Lock(name string) (unlock func() error, err error)
	// Space tells how full the file system is.
	Space() (Space, error)
	// Database opens, or creates, the file that bbolt maps and syncs itself.
	Database(name string) (*os.File, error)
}

// Space is how full a file system is.
type Space struct {
	Free  chunk.Room // what may still be written, and made
	Taken uint64     // bytes, by whomever
	Files uint64     // that there can be, those that there are included; 0 if nothing is said of that
}

// Log is a file of a journal, for one write after the other. One goroutine waits for them, which
// whoever else may begin.
type Log interface {
	// Begin begins to write p at off: whole blocks in a buffer made by Buffer,
	// as it may go past the cache. They must not be changed before Await has
	// returned. Of a few blocks it never waits for the disk, however busy that is.
	Begin(off int64, p []byte) error
	// Await waits for the write that is begun, or will be, and returns when that is durable. It
	// reports false if none has ended, but somebody has called Rouse.
	Await() (ended bool, err error)
	Rouse()
	Close() error
}

// File is an open file. Offsets and lengths are in bytes.
type File interface {
	// ReadAt fills p; what lies beyond the end of the file reads as zeros.
	ReadAt(p []byte, off int64) error
	// ReadCached is ReadAt if that needs nothing but memory. Else it reports
	// false, as it may at any time, and p is undefined.
	ReadCached(p []byte, off int64) bool
	// Descriptor returns that by which a [Ring] can read the file, if there is one.
	Descriptor() (fd uintptr, ok bool)
	// WriteAt writes p from off on.
	WriteAt(p []byte, off int64) error
	// WriteThrough is WriteAt that returns when p is durable. A caller that does so several times at
	// once opens the file as often: of a write that has failed only one may be told.
	WriteThrough(p []byte, off int64) error
	// PassCache has ReadAt and WriteThrough go past the cache from now on, if the file system can.
	// They take whole blocks of memory only then: see IsWhole.
	PassCache()
	// Allocate takes the space for the first n bytes, which the file had not yet, if
	// the file system can.
	Allocate(n int64) error
	// CopyTo copies a range to the same place of dst without passing it
	// through the caller, sharing the blocks where the file system can.
	CopyTo(dst File, off, n int64) error
	// Data returns the next range, from off on, that may hold something other
	// than zeros; nothing of it, at the end of the file, if there is none.
	Data(off int64) (start, end int64, err error)
	// Punch frees a range, the content of which is undefined afterwards.
	Punch(off, n int64) error
	// WriteBack begins to write to the disk what is in memory only of a range. It
	// promises nothing, but leaves less to do for Sync.
	WriteBack(off, n int64)
	// Sync makes content and length durable.
	Sync() error
	// Uncache drops what is cached in memory of a synced range, so that the
	// next ReadAt sees the medium.
	Uncache(off, n int64)
	// Size returns the length of the file.
	Size() (int64, error)
	Close() error
}

// IsWhole reports whether p is made of whole blocks of memory.
func IsWhole(p []byte) bool {
	return (uintptr(unsafe.Pointer(unsafe.SliceData(p)))|uintptr(len(p)))%chunk.BlockSize == 0
}

// Buffer makes a buffer of n bytes that begins where a block of memory does.
func Buffer(n int64) []byte {
	room := make([]byte, n+chunk.BlockSize)
	skip := -uintptr(unsafe.Pointer(unsafe.SliceData(room))) % chunk.BlockSize
	return room[skip:][:n:n]
}
