// Package memnet connects the goroutines of a test through memory. A goroutine that waits on such a
// connection lets the clock of a testing/synctest bubble advance, which one that waits on a socket
// does not. Both ends of a connection must be in the same bubble.
package memnet

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"

	"google.golang.org/grpc/test/bufconn"
)

const (
	bufferBytes = 32 << 10 // that a connection holds in each direction
	backlog     = 128      // connections that wait for Accept
)

// network holds the open listeners of the process.
var network = struct {
	sync.Mutex
	last      uint32 // number of the newest address
	listeners map[string]*listener
}{listeners: make(map[string]*listener)}

// newAddress returns a loopback address that it has not returned before. network must be locked.
func newAddress() net.Addr {
	network.last++
	n := network.last
	return &net.TCPAddr{IP: net.IPv4(127, byte(n>>16), byte(n>>8), byte(n)), Port: 1}
}

type listener struct {
	address net.Addr
	waiting chan net.Conn // closed with the listener
}

// Listen returns a listener with an address of its own, which only [Dial] reaches.
func Listen() net.Listener {
	network.Lock()
	defer network.Unlock()
	return listen(newAddress())
}

// ListenAt returns a listener with the given IP address and port.
func ListenAt(address string) (net.Listener, error) {
	at, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, err
	}
	network.Lock()
	defer network.Unlock()
	if network.listeners[at.String()] != nil {
		return nil, fmt.Errorf("listen on %s: %w", address, syscall.EADDRINUSE)
	}
	return listen(net.TCPAddrFromAddrPort(at)), nil
}

// listen adds a listener to network, which must be locked.
func listen(at net.Addr) net.Listener {
	l := &listener{address: at, waiting: make(chan net.Conn, backlog)}
	network.listeners[at.String()] = l
	return l
}

func (l *listener) Addr() net.Addr { return l.address }

func (l *listener) Accept() (net.Conn, error) {
	c, ok := <-l.waiting
	if !ok {
		return nil, net.ErrClosed
	}
	return c, nil
}

// Close also closes the connections that were not accepted.
func (l *listener) Close() error {
	network.Lock()
	defer network.Unlock()
	if network.listeners[l.address.String()] != l {
		return net.ErrClosed
	}
	delete(network.listeners, l.address.String())
	close(l.waiting)
	for c := range l.waiting {
		c.Close()
	}
	return nil
}

// Dial connects to a listener. Like TCP, it does not wait for Accept, and it fails with ECONNREFUSED
// if nothing listens at address.
func Dial(ctx context.Context, address string) (net.Conn, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	near, far := pipe()
	network.Lock()
	defer network.Unlock()
	l := network.listeners[address]
	if l == nil || len(l.waiting) == backlog {
		return nil, fmt.Errorf("dial %s: %w", address, syscall.ECONNREFUSED)
	}
	from := newAddress()
	l.waiting <- &conn{Conn: far, local: l.address, remote: from}
	return &conn{Conn: near, local: from, remote: l.address}, nil
}

// pipe returns both ends of a buffered connection. With net.Pipe, two peers that both write first
// would wait for each other.
func pipe() (near, far net.Conn) {
	l := bufconn.Listen(bufferBytes)
	var accepting sync.WaitGroup
	// Both calls fail only if l is closed.
	accepting.Go(func() { far, _ = l.Accept() })
	near, _ = l.Dial()
	accepting.Wait()
	return near, far
}

type conn struct {
	net.Conn
	local, remote net.Addr

	mu           sync.Mutex
	readDeadline time.Time // guarded by mu
}

func (c *conn) LocalAddr() net.Addr  { return c.local }
func (c *conn) RemoteAddr() net.Addr { return c.remote }

func (c *conn) SetDeadline(t time.Time) error {
	return errors.Join(c.SetReadDeadline(t), c.SetWriteDeadline(t))
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.readDeadline = t
	return c.Conn.SetReadDeadline(t)
}

// Read ignores the timeout of a deadline that has been replaced. bufconn can still deliver that, and
// net/http would then cancel all further requests on the connection.
func (c *conn) Read(p []byte) (int, error) {
	for {
		n, err := c.Conn.Read(p)
		if !os.IsTimeout(err) || !c.rearm() {
			return n, err
		}
	}
}

// rearm sets the read deadline again, unless it has passed.
func (c *conn) rearm() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	pending := c.readDeadline.IsZero() || time.Now().Before(c.readDeadline)
	return pending && c.Conn.SetReadDeadline(c.readDeadline) == nil
}
