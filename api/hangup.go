package api

import (
	"net"
	"net/http"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/api/client"
)

var errHungUp = refuse(client.Stopped, "the client has closed the connection; nothing was done")

// hungUp reports whether the sender of r has closed its connection. Such a sender has given up on the request, and
// may have repeated it elsewhere.
//
// After an outage of a link, a request and the end of its connection arrive together. net/http notices the end in
// another goroutine, and often only after the request has begun. So this function also asks the kernel.
func hungUp(r *http.Request) bool {
	if r.Context().Err() != nil {
		return true
	}
	c, ok := r.Context().Value(connectionKey{}).(*connection)
	if !ok || c.socket == nil {
		return false
	}

	var ended bool
	err := c.socket.Control(func(fd uintptr) {
		ready, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}, 0)
		ended = err == nil && ready > 0
	})
	return ended || err != nil
}

// socketOf returns the socket below an accepted connection, or nil if it has none.
func socketOf(conn net.Conn) syscall.RawConn {
	switch c := conn.(type) {
	case interface{ NetConn() net.Conn }:
		return socketOf(c.NetConn())
	case *limitedConn:
		return socketOf(c.Conn)
	case syscall.Conn:
		socket, _ := c.SyscallConn() // nil after an error
		return socket
	}
	return nil
}
