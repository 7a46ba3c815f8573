package identity

import (
	"bufio"
	"context"
	"crypto/tls"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// handshakeTimeout bounds the TLS handshake.
	handshakeTimeout = 5 * time.Second
	// maxHandshakes is the maximum number of unauthenticated connections per listener. Further
	// connections are closed, and their clients can retry.
	maxHandshakes = 256
)

// Listen wraps l with TLS. Reads and writes on a connection fail unless the client has one of the
// roles.
func (i *Identity) Listen(l net.Listener, roles ...Role) net.Listener {
	if i == nil {
		return l
	}
	return &listener{l, i.Accept(roles...), make(chan struct{}, maxHandshakes)}
}

type listener struct {
	net.Listener
	config     *tls.Config
	handshakes chan struct{} // semaphore of unauthenticated connections
}

func (l *listener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		select {
		case l.handshakes <- struct{}{}:
			secured := newConn(c, l.config, tls.Server)
			secured.known = sync.OnceFunc(func() { <-l.handshakes })
			return secured, nil
		default:
			c.Close()
		}
	}
}

// conn is a TLS connection that performs its handshake on first use. In Accept, one slow client
// would block all others.
type conn struct {
	*tls.Conn
	stream   *stream
	greeting sync.Once
	refused  error
	known    func() // called when the handshake has ended or the connection is closed
}

// newConn wraps c with TLS. end is tls.Server or tls.Client.
func newConn(c net.Conn, config *tls.Config, end func(net.Conn, *tls.Config) *tls.Conn) *conn {
	s := &stream{Conn: c, in: bufio.NewReaderSize(c, streamBuffer), out: bufio.NewWriterSize(c, streamBuffer)}
	return &conn{Conn: end(s, config), stream: s, known: func() {}}
}

func (c *conn) handshake(ctx context.Context) error {
	c.greeting.Do(func() {
		ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
		defer cancel()
		c.refused = c.HandshakeContext(ctx)
		c.known()
	})
	return c.refused
}

func (c *conn) Read(p []byte) (int, error) {
	if err := c.handshake(context.Background()); err != nil {
		return 0, err
	}
	return c.Conn.Read(p)
}

func (c *conn) Write(p []byte) (int, error) {
	if err := c.handshake(context.Background()); err != nil {
		return 0, err
	}
	c.stream.gather()
	n, err := c.Conn.Write(p)
	if failed := c.stream.send(); err == nil {
		err = failed
	}
	return n, err
}

// Close interrupts any operation in progress. It sends a close_notify alert only if no write is in
// flight, because the alert could block on a full socket buffer.
func (c *conn) Close() error {
	defer c.known()
	if c.stream.busy.Load() > 0 {
		return c.stream.Close()
	}
	return c.Conn.Close()
}

// NetConn returns the underlying connection.
func (c *conn) NetConn() net.Conn { return c.stream.Conn }

// stream buffers the connection below TLS, which would otherwise make one or two system calls per
// 16 KiB record. It reads ahead, and coalesces the records of one write.
type stream struct {
	net.Conn
	in   *bufio.Reader
	busy atomic.Int32 // writes in flight

	mu     sync.Mutex // held while sending
	out    *bufio.Writer
	writes int // writes whose records are being coalesced
}

const streamBuffer = 128 << 10

func (s *stream) Read(p []byte) (int, error) { return s.in.Read(p) }

func (s *stream) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n, err := s.out.Write(p)
	if err == nil && s.writes == 0 { // a handshake message or alert
		err = s.out.Flush()
	}
	return n, err
}

// gather buffers the following records until send is called or the buffer is full.
func (s *stream) gather() {
	s.busy.Add(1)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.writes++
}

func (s *stream) send() error {
	defer s.busy.Add(-1)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.writes--
	return s.out.Flush()
}
