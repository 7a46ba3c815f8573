package buffer

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	hugePage = 2 << 20
	// large is the smallest buffer, in bytes, that is used for O_DIRECT I/O.
	large = 256 << 10
)

// advised requests transparent huge pages for a new buffer if it is large, and returns it. In 4 KiB
// pages, 1 MiB is 256 scatter-gather segments, more than many disks accept in one request. With
// virtio, huge pages make large writes 25% faster.
//
// The madvise call also covers neighboring heap objects, which are mostly buffers too. The kernel
// may ignore it, and many kernels use huge pages without it.
func advised(b []byte) []byte {
	if cap(b) >= large {
		first := uintptr(unsafe.Pointer(unsafe.SliceData(b)))
		from, until := first&^(hugePage-1), (first+uintptr(cap(b))+hugePage-1)&^(hugePage-1)
		unix.Syscall(unix.SYS_MADVISE, from, until-from, unix.MADV_HUGEPAGE)
	}
	return b
}
