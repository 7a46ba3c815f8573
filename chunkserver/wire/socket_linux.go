package wire

import (
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// deadPeerTimeout is how long a peer's host may leave data or keepalive probes unacknowledged before the
// connection is closed. With the defaults, a connection to a powered-off host lingers for 15
// minutes, and one across a failed link recovers minutes after the link.
const deadPeerTimeout = 10 * time.Second

// nearBuffer is the send buffer size for Unix sockets; the kernel may grant less. With the default
// size a megabyte takes so many writes that both ends spend 25% more time on wakeups.
const nearBuffer = 4 << 20

// prepare sets keepalive and TCP_USER_TIMEOUT on a TCP connection, or the send buffer size on a
// Unix socket.
func prepare(nc net.Conn) error {
	if secured, ok := nc.(interface{ NetConn() net.Conn }); ok {
		nc = secured.NetConn()
	}
	if near, ok := nc.(*net.UnixConn); ok {
		return near.SetWriteBuffer(nearBuffer)
	}
	tcp, ok := nc.(*net.TCPConn)
	if !ok {
		return nil
	}
	err := tcp.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: deadPeerTimeout / 2, Interval: time.Second, Count: int(deadPeerTimeout / 2 / time.Second)})
	if err != nil {
		return err
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return err
	}
	var failure error
	err = raw.Control(func(fd uintptr) {
		failure = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(deadPeerTimeout.Milliseconds()))
	})
	if err != nil {
		return err
	}
	return failure
}
