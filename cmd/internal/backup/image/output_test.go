package image

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

// cachedBytes returns how much of a file is in the page cache.
func cachedBytes(t *testing.T, f *os.File) int {
	t.Helper()
	info, err := f.Stat()
	check(t, err)
	mapped, err := unix.Mmap(int(f.Fd()), 0, int(info.Size()), unix.PROT_READ, unix.MAP_SHARED)
	check(t, err)
	defer unix.Munmap(mapped)

	pages := make([]byte, len(mapped)/os.Getpagesize()+1)
	_, _, errno := unix.Syscall(unix.SYS_MINCORE, uintptr(unsafe.Pointer(&mapped[0])), uintptr(len(mapped)), uintptr(unsafe.Pointer(&pages[0])))
	if errno != 0 {
		t.Fatal(errno)
	}
	return bytes.Count(pages, []byte{1}) * os.Getpagesize()
}

// diskDir returns a temporary directory on a disk. That of t.TempDir may be in memory, where no page leaves the cache.
func diskDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("/var/tmp", "localsnap-test-")
	check(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// A flushingDisk is full of data. Each read flushes a file, as if that file's disk were faster than the copy.
type flushingDisk struct {
	size int64
	file *os.File
}

func (d flushingDisk) Size() int64 { return d.size }

func (d flushingDisk) ReadAt(_ context.Context, p []byte, _ int64) error {
	copy(p, bytes.Repeat([]byte{1}, len(p)))
	return d.file.Sync()
}

func (d flushingDisk) Allocated(_ context.Context, off, n int64) ([]backup.Range, error) {
	return []backup.Range{{Offset: off, Length: n}}, nil
}

func TestOutputLeavesThePageCache(t *testing.T) {
	t.Parallel()
	const size = 2 * chunksAtOnce * chunkSize
	for _, format := range []Format{Raw, Qcow2} {
		t.Run(string(format), func(t *testing.T) {
			if format != Raw {
				testneed.Programs(t, "qemu-img")
			}
			o, err := Create(filepath.Join(diskDir(t), "disk"), format)
			check(t, err)
			defer o.Close()

			check(t, o.CopyFrom(t.Context(), flushingDisk{size, o.file}, new(Progress)))
			if cachedBytes(t, o.file) < size {
				return
			}

			check(t, o.file.Sync())
			check(t, unix.Fadvise(int(o.file.Fd()), 0, 0, unix.FADV_DONTNEED))
			if cachedBytes(t, o.file) >= size {
				t.Skip("/var/tmp is in memory")
			}
			t.Error("the whole image has stayed in the page cache")
		})
	}
}
