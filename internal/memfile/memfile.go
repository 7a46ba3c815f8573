// Package memfile creates files that are stored only in memory. A library can map such a file without
// depending on a disk: no page of it can fail to load, hang, or come back changed.
package memfile

import (
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// maxLabel is the length of the longest name that memfd_create accepts.
const maxLabel = 249

// New returns an empty file. Errors call it name. Closing the file frees its memory.
func New(name string) (*os.File, error) {
	label := filepath.Clean(name) // shown in /proc/PID/fd and /proc/PID/smaps
	label = label[max(0, len(label)-maxLabel):]

	fd, err := unix.MemfdCreate(label, unix.MFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("create a memory file for %s: %w", name, err)
	}
	return os.NewFile(uintptr(fd), name), nil
}

// Opener returns a replacement for os.OpenFile that always returns file.
func Opener(file *os.File) func(string, int, os.FileMode) (*os.File, error) {
	return func(string, int, os.FileMode) (*os.File, error) { return file, nil }
}
