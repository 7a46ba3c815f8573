package cluster

import (
	"context"
	"net"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/turn"
)

// stream tracks a member's listener and connections. Closing it closes them all, which unblocks
// their users.
type stream struct {
	listener net.Listener
	address  address // this member's advertised address
	dial     func(ctx context.Context, address string) (net.Conn, error)
	ctx      context.Context
	cancel   context.CancelFunc

	mu    sync.Mutex
	conns map[*conn]struct{} // nil after Close

	// handlers counts the calls of handle. Raft starts a goroutine for each accepted connection, and does not wait
	// for it at a shutdown.
	handlers sync.WaitGroup
}

// address is a host:port.
type address string

func (address) Network() string  { return "tcp" }
func (a address) String() string { return string(a) }

// conn is a connection that its stream tracks.
type conn struct {
	net.Conn
	stream *stream

	// socket, if not nil, reads and writes without waking the runtime's monitor thread, which would be much of the cost
	// of a heartbeat. A connection with TLS does that by itself.
	socket *turn.Socket
}

func newStream(l net.Listener, self string, dial func(context.Context, string) (net.Conn, error)) *stream {
	s := &stream{listener: l, address: address(self), dial: dial, conns: make(map[*conn]struct{})}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// Accept implements net.Listener.
func (s *stream) Accept() (net.Conn, error) {
	c, err := s.listener.Accept()
	if err != nil {
		return nil, err
	}
	return s.add(c)
}

// Addr implements net.Listener.
func (s *stream) Addr() net.Addr { return s.address }

// connect dials address. Both ctx and Close cancel it.
func (s *stream) connect(ctx context.Context, address string) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.ctx, cancel)()
	c, err := s.dial(ctx, address)
	if err != nil {
		return nil, err
	}
	return s.add(c)
}

// Close implements net.Listener.
func (s *stream) Close() error {
	s.mu.Lock()
	conns := s.conns
	s.conns = nil
	s.mu.Unlock()
	if conns == nil {
		return nil
	}
	s.cancel()
	for c := range conns {
		c.Conn.Close()
	}
	return s.listener.Close()
}

// handle calls serve, which serves an accepted connection and must return soon after Close. After Close, handle
// returns net.ErrClosed instead.
func (s *stream) handle(serve func() error) error {
	s.mu.Lock()
	if s.conns == nil {
		s.mu.Unlock()
		return net.ErrClosed
	}
	s.handlers.Add(1)
	s.mu.Unlock()

	defer s.handlers.Done()
	return serve()
}

func (s *stream) add(c net.Conn) (net.Conn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conns == nil {
		c.Close()
		return nil, net.ErrClosed
	}

	known := &conn{Conn: c, stream: s}
	if plain, isPlain := c.(*net.TCPConn); isPlain {
		known.socket = turn.SocketOf(plain)
	}
	s.conns[known] = struct{}{}
	return known, nil
}

func (c *conn) Read(p []byte) (int, error) {
	if c.socket == nil {
		return c.Conn.Read(p)
	}
	return c.socket.Read(p)
}

func (c *conn) Write(p []byte) (int, error) {
	if c.socket == nil {
		return c.Conn.Write(p)
	}

	rest := c.socket.Write(net.Buffers{p})
	if len(rest) == 0 {
		return len(p), nil
	}
	n, err := c.Conn.Write(rest[0])
	return len(p) - len(rest[0]) + n, err
}

func (c *conn) Close() error {
	c.stream.mu.Lock()
	delete(c.stream.conns, c)
	c.stream.mu.Unlock()
	return c.Conn.Close()
}
