package bolt

import (
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// A memory file is stored on no disk. A library can map such a file without
// depending on a disk: no page of it can fail to load, hang, or come back changed.

// maxLabel is the length of the longest name that memfd_create accepts.
const maxLabel = 249

// NewMemoryFile returns an empty file. Errors call it name. Closing the file frees its memory.
func NewMemoryFile(name string) (*os.File, error) {
	label := filepath.Clean(name) // shown in /proc/PID/fd and /proc/PID/smaps
	label = label[max(0, len(label)-maxLabel):]

	fd, err := unix.MemfdCreate(label, unix.MFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("create a memory file for %s: %w", name, err)
	}
	return os.NewFile(uintptr(fd), name), nil
}

// OpenerOf returns a replacement for os.OpenFile that always returns file.
func OpenerOf(file *os.File) func(string, int, os.FileMode) (*os.File, error) {
	return func(string, int, os.FileMode) (*os.File, error) { return file, nil }
}
