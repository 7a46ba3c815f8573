//go:build !race

package turn

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// maxRawBytes is the largest transfer done with RawSyscall. The garbage collector cannot stop the
// world until a raw system call returns.
const maxRawBytes = 256 << 10

func read(fd int, p []byte) (int, error) {
	if len(p) > maxRawBytes {
		return unix.Read(fd, p)
	}
	n, _, errno := unix.RawSyscall(unix.SYS_READ, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(p))), uintptr(len(p)))
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}

// vectors is a reusable iovec array for writev.
type vectors []unix.Iovec

func (scratch *vectors) write(fd int, bufs [][]byte) (int, error) {
	all, bytes := (*scratch)[:0], 0
	for _, p := range bufs {
		v := unix.Iovec{Base: unsafe.SliceData(p)}
		v.SetLen(len(p))
		all = append(all, v)
		bytes += len(p)
	}
	*scratch = all
	if bytes > maxRawBytes {
		clear(all)
		return unix.Writev(fd, bufs)
	}
	n, _, errno := unix.RawSyscall(unix.SYS_WRITEV, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(all))), uintptr(len(all)))
	clear(all)
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}
