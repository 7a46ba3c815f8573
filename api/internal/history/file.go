package history

import (
	"fmt"
	"io"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// The file consists of pages. It begins with the first page of every slot, followed by the second page of every
// slot, and so on. So it is only as long as its largest frame requires: 8 MiB for each page of that frame.
const (
	pageSize = 4 << 10
	slotSize = 128 << 10

	// maxSize is the size that the file cannot exceed.
	maxSize = slots * slotSize
)

// offsetOf returns the position in the file of a slot's page.
func offsetOf(slot, page int64) int64 { return (page*slots + slot) * pageSize }

// readSlot returns the frame in a slot, which may be invalid. It returns nil if the slot cannot be read.
func readSlot(file io.ReaderAt, slot int64) encoded {
	first := make(encoded, pageSize)
	n, _ := file.ReadAt(first, offsetOf(slot, 0)) // the file may end within the page
	if n < headerSize || first.length() > slotSize {
		return nil
	}
	e := make(encoded, first.length())
	copy(e, first)
	for from := pageSize; from < len(e); from += pageSize {
		if _, err := file.ReadAt(e[from:min(from+pageSize, len(e))], offsetOf(slot, int64(from/pageSize))); err != nil {
			return nil
		}
	}
	return e
}

// writeSlot writes whole pages, so that the kernel need not read their old content.
func writeSlot(file io.WriterAt, slot int64, e encoded) error {
	page := make([]byte, pageSize)
	for from := 0; from < len(e); from += pageSize {
		clear(page)
		copy(page, e[from:])
		if _, err := file.WriteAt(page, offsetOf(slot, int64(from/pageSize))); err != nil {
			return err
		}
	}
	return nil
}

// minFree is the space that the history leaves to the metadata on the same file system.
const minFree = 256 << 20

// openForWriting opens or creates the file, unless its file system is nearly full.
func openForWriting(path string) (writableFile, error) {
	var fs unix.Statfs_t
	if err := unix.Statfs(filepath.Dir(path), &fs); err != nil {
		return nil, &os.PathError{Op: "statfs", Path: path, Err: err}
	}
	if fs.Bavail*uint64(fs.Bsize) < minFree {
		return nil, fmt.Errorf("the file system of %s has less than %d MiB free", path, minFree>>20)
	}
	return os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
}

// A writableFile is an *os.File, or a faulty one in tests.
type writableFile interface {
	io.WriterAt
	io.Closer
	Sync() error
}
