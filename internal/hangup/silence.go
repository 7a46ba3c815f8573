package hangup

import (
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// TCPSocket returns the TCP connection below conn, or nil if there is none.
func TCPSocket(conn net.Conn) *net.TCPConn {
	if upper, ok := conn.(interface{ NetConn() net.Conn }); ok {
		return TCPSocket(upper.NetConn())
	}
	socket, _ := conn.(*net.TCPConn)
	return socket
}

// Unanswered returns the time since the peer's machine has last acknowledged a packet, if it has ignored repeated
// probes or retransmissions since. Otherwise, and if the socket is closed, it returns 0.
func Unanswered(socket *net.TCPConn) (silence time.Duration) {
	raw, err := socket.SyscallConn()
	if err != nil {
		return 0
	}

	_ = raw.Control(func(fd uintptr) { // it fails only if the socket is closed
		info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
		if err == nil && max(info.Probes, info.Retransmits) > 1 { // the answer to the first may be on its way
			silence = time.Duration(info.Last_ack_recv) * time.Millisecond
		}
	})
	return silence
}
