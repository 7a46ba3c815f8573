//go:build !race

package turn

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// maxRawBytes limits the transfer of one RawSyscall. The garbage collector cannot stop the world
// until a raw system call returns.
const maxRawBytes = 512 << 10

func read(fd int, p []byte) (int, error) {
	p = p[:min(len(p), maxRawBytes)]
	n, _, errno := unix.RawSyscall(unix.SYS_READ, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(p))), uintptr(len(p)))
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}

// vectors is a reusable iovec array for writev.
type vectors []unix.Iovec

// write writes up to maxRawBytes of bufs.
func (scratch *vectors) write(fd int, bufs [][]byte) (int, error) {
	all, room := (*scratch)[:0], maxRawBytes
	for _, p := range bufs {
		length := min(len(p), room)
		v := unix.Iovec{Base: unsafe.SliceData(p)}
		v.SetLen(length)
		all = append(all, v)
		room -= length
		if room == 0 {
			break
		}
	}
	*scratch = all
	n, _, errno := unix.RawSyscall(unix.SYS_WRITEV, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(all))), uintptr(len(all)))
	clear(all)
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}
