package buffer

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	hugePage = 2 << 20
	// large is the size from which buffers go to a disk, or come from one, as they lie.
	large = 256 << 10
)

// advised returns new memory, for which it has asked the kernel for huge pages if it is large. In
// small pages a megabyte is 256 pieces for the disk, more than many take in one request: with
// virtio large writes are a quarter faster so.
//
// The advice covers neighbours in the heap, too, which are mostly of the same kind. The kernel may
// ignore it, and many use huge pages without it.
func advised(b []byte) []byte {
	if cap(b) >= large {
		first := uintptr(unsafe.Pointer(unsafe.SliceData(b)))
		from, until := first&^(hugePage-1), (first+uintptr(cap(b))+hugePage-1)&^(hugePage-1)
		unix.Syscall(unix.SYS_MADVISE, from, until-from, unix.MADV_HUGEPAGE)
	}
	return b
}
