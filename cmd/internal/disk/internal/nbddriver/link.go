package nbddriver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// A link is an NBD connection after the handshake, ready to be passed to the kernel.
type link struct {
	file  *os.File
	size  uint64
	flags uint16
}

// dial connects to the device's export.
func (d Device) dial(ctx context.Context) (*link, error) {
	conn, err := d.Dial(ctx)
	if err != nil {
		return nil, err
	}
	defer conn.Close() // the link has a descriptor of its own
	file, err := conn.Conn.(interface{ File() (*os.File, error) }).File()
	if err != nil {
		return nil, err
	}
	if needsSendBuffer() {
		// A small buffer is better than no connection. The watcher warns of it.
		if err := enlargeSendBuffer(int(file.Fd())); err != nil && !errors.Is(err, errSmallBuffer) {
			file.Close()
			return nil, err
		}
	}
	return &link{file, conn.Size, conn.Flags}, nil
}

func (l *link) close() { l.file.Close() }

// handedOver closes the link and reports whether the kernel still holds the socket. The driver
// does not report that, but epoll drops a socket only when its last reference is gone.
func (l *link) handedOver() (bool, error) {
	epoll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return false, err
	}
	defer unix.Close(epoll)
	fd := int(l.file.Fd())
	if err := unix.EpollCtl(epoll, unix.EPOLL_CTL_ADD, fd, &unix.EpollEvent{Fd: int32(fd)}); err != nil {
		return false, err
	}
	if err := l.file.Close(); err != nil {
		return false, err
	}
	watched, err := os.ReadFile(fmt.Sprintf("/proc/self/fdinfo/%d", epoll))
	return strings.Contains(string(watched), "tfd:"), err
}
