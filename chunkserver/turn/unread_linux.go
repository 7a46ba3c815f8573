package turn

import (
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// unread returns the number of bytes in a socket's receive queue.
func unread(conn syscall.RawConn) int {
	var queued int32
	conn.Control(func(fd uintptr) { // the next read reports errors
		unix.RawSyscall(unix.SYS_IOCTL, fd, unix.SIOCINQ, uintptr(unsafe.Pointer(&queued)))
	})
	return int(queued)
}
