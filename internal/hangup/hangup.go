// Package hangup detects that a peer has closed a connection or has fallen silent, without reading from it.
package hangup

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// Received reports whether the peer has closed or shut down its end of a connection, even if unread
// data remains. It returns false if conn is nil, or has no socket.
func Received(conn net.Conn) bool {
	if upper, ok := conn.(interface{ NetConn() net.Conn }); ok {
		return Received(upper.NetConn())
	}
	plain, ok := conn.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := plain.SyscallConn()
	if err != nil {
		return false
	}
	var n int
	failed := raw.Control(func(fd uintptr) {
		n, err = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}, 0)
	})
	return failed != nil || err == nil && n > 0 // Control fails if our end is closed
}

// AcceptWaiting returns the next connection whose client is still waiting, and closes those before it. It is for
// listeners with TLS, whose clients cannot complete a handshake after a hangup.
//
// While a server lacks CPU time, its clients time out and dial again. Their abandoned connections pile up in the
// kernel, and a handshake for each would take the time that the waiting clients need.
func AcceptWaiting(l net.Listener) (net.Conn, error) {
	for {
		conn, err := l.Accept()
		if err != nil || !Received(conn) {
			return conn, err
		}
		conn.Close()
	}
}
