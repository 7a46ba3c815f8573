package netprobe

import (
	"cmp"
	"context"
	"errors"
	"net"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/hosts"
)

const (
	// smallSegment fits into the smallest MTU of IPv6. It also gives each probe the same number of packets.
	smallSegment = 1200
	// pieceSize exceeds a jumbo frame, but is too small to overflow a switch's buffer.
	pieceSize = 16 << 10
	// burstSize is sent twice: in pieces to count losses, and then at once to measure the throughput.
	burstSize = 256 << 10

	handshakeTimeout = 2 * time.Second
	measureTimeout   = 3 * time.Second
)

var (
	padding = strings.Repeat(" ", pieceSize)
	zeros   [burstSize]byte

	errLocal = errors.New("the connection does not use TCP")
)

// An outcome is the kind of a probe's result.
type outcome int

const (
	failed   outcome = iota // the peer is down, cut off, starting or overloaded
	local                   // the peer is on this machine
	stalled                 // only small packets arrive
	measured                // the figures are valid
)

// A sample is the result of one probe.
type sample struct {
	outcome    outcome
	rtt        time.Duration // shortest round trip of the handshake
	sent, lost uint32        // packets
	rate       uint64        // bytes per second
}

// probe makes the same large handshake three times: in small packets, in packets of full size, and in
// small packets again. If only the second one times out, the cause is the size of the packets and not
// the peer. That also works if TLS cannot complete its own handshake, or the peer could not register.
func (c Config) probe(ctx context.Context, to Peer) sample {
	small := hosts.WithMaxSegment(ctx, smallSegment)
	before, err := c.greet(small, to)
	if errors.Is(err, errLocal) {
		return sample{outcome: local}
	}
	if !answered(err) {
		return sample{}
	}
	if took, err := c.greet(ctx, to); !answered(err) {
		after, err := c.greet(small, to)
		if answered(err) && took >= handshakeTimeout && max(before, after) < handshakeTimeout/4 {
			return sample{outcome: stalled}
		}
		return sample{}
	}
	conn, err := c.connect(small, to)
	if err != nil {
		return sample{}
	}
	defer conn.Close()
	return conn.measure(ctx)
}

// answered reports whether the peer has read a handshake and replied to it.
func answered(err error) bool { return err == nil || errors.Is(err, chunk.ErrNotReady) }

// greet times one handshake.
func (c Config) greet(ctx context.Context, to Peer) (time.Duration, error) {
	began := time.Now()
	conn, err := c.connect(ctx, to)
	if err == nil {
		conn.Close()
	}
	return time.Since(began), err
}

// A connection gives access to the socket below the protocol and TLS.
type connection struct {
	*wire.Conn
	socket *net.TCPConn
}

func (c Config) connect(ctx context.Context, to Peer) (conn connection, err error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		nc, err := c.Dial(ctx, address)
		if err != nil {
			return nil, err
		}
		conn.socket = socketOf(nc)
		if conn.socket == nil {
			nc.Close()
			return nil, errLocal
		}
		return nc, nil
	}
	hello := c.Hello
	hello.Callee, hello.Padding = to.ID, padding
	conn.Conn, err = wire.Dial(ctx, dial, to.Address, hello, wire.RejectAll{})
	return conn, err
}

func socketOf(nc net.Conn) *net.TCPConn {
	if secured, ok := nc.(interface{ NetConn() net.Conn }); ok {
		nc = secured.NetConn()
	}
	socket, _ := nc.(*net.TCPConn)
	return socket
}

// measure takes its figures from the kernel, so the time for which this process waits for a CPU does
// not count. If the link is so bad that the time runs out, the figures up to then are valid.
func (c connection) measure(ctx context.Context) sample {
	opened, err := c.info()
	if err != nil {
		return sample{}
	}
	counted, err := c.send(ctx, pieceSize)
	if err != nil {
		return sample{}
	}
	began := time.Now()
	ended, err := c.send(ctx, burstSize)
	if err != nil {
		return sample{}
	}
	// The kernel counts the time with unacknowledged data in ticks, so the result can be 0 or too long.
	busy := time.Duration(ended.Busy_time-counted.Busy_time) * time.Microsecond
	busy = max(time.Millisecond, min(busy, time.Since(began)))
	needless := min(ended.Dsack_dups, counted.Total_retrans) // the peer has received these packets twice
	return sample{
		outcome: measured,
		rtt:     time.Duration(opened.Min_rtt) * time.Microsecond,
		sent:    counted.Data_segs_out,
		lost:    counted.Total_retrans - needless,
		rate:    uint64(float64(ended.Bytes_acked-counted.Bytes_acked) / busy.Seconds()),
	}
}

// send sends burstSize bytes in pings of one size, and returns the socket's counters afterward.
func (c connection) send(ctx context.Context, size int) (*unix.TCPInfo, error) {
	ctx, cancel := context.WithTimeout(ctx, measureTimeout)
	defer cancel()
	for range burstSize / size {
		// As the head, the payload is copied, so Call returns on time even if the socket is blocked.
		_, err := c.Call(ctx, wire.KindPing, zeros[:size], nil)
		if errors.Is(err, context.DeadlineExceeded) {
			break
		}
		if err != nil {
			return nil, err
		}
	}
	return c.info()
}

func (c connection) info() (info *unix.TCPInfo, failure error) {
	raw, err := c.socket.SyscallConn()
	if err != nil {
		return nil, err
	}
	err = raw.Control(func(fd uintptr) {
		info, failure = unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
	})
	return info, cmp.Or(err, failure)
}
