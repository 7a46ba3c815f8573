package vfs

import (
	"errors"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A large write creates large folios, if the file system has those.
func TestUncachePartOfFolio(t *testing.T) {
	const size, at = 4 << 20, 3 << 20
	file, err := Dir(t.TempDir()).Create("file")
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	fd, _ := file.Descriptor()
	page, err := unix.Mmap(int(fd), at, 1, unix.PROT_READ, unix.MAP_SHARED)
	if err := errors.Join(err, file.WriteAt(make([]byte, size), 0), file.Sync()); err != nil {
		t.Fatal(err)
	}
	defer unix.Munmap(page)
	isCached := func() bool {
		var resident byte
		unix.Syscall(unix.SYS_MINCORE, uintptr(unsafe.Pointer(&page[0])), 1, uintptr(unsafe.Pointer(&resident)))
		return resident&1 != 0
	}

	file.Uncache(at, chunk.BlockSize)
	kept := isCached()
	file.Uncache(0, 0)
	if kept && !isCached() { // tmpfs drops nothing
		t.Error("the block has stayed in the page cache")
	}
}
