package identity

import (
	"context"
	"crypto/tls"
	"net"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/turn"
	"github.com/localsnap/localsnap/internal/hangup"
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
	return &listener{l, i, i.Accept(roles...), make(chan struct{}, maxHandshakes)}
}

type listener struct {
	net.Listener
	identity   *Identity
	config     *tls.Config
	handshakes chan struct{} // semaphore of unauthenticated connections
}

func (l *listener) Accept() (net.Conn, error) {
	for {
		c, err := hangup.AcceptWaiting(l.Listener)
		if err != nil {
			return nil, err
		}
		select {
		case l.handshakes <- struct{}{}:
			secured := l.identity.newConn(c, l.config, tls.Server)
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
	*turn.TLSConn
	identity *Identity
	greeting sync.Once
	refused  error
	known    func() // called when the handshake has ended or the connection is closed
	unwatch  func() // greeting sets it; see Identity.AfterRevocation
}

// newConn wraps c with TLS. end is tls.Server or tls.Client.
func (i *Identity) newConn(c net.Conn, config *tls.Config, end func(net.Conn, *tls.Config) *tls.Conn) *conn {
	return &conn{TLSConn: turn.NewTLSConn(c, config, end), identity: i, known: func() {}, unwatch: func() {}}
}

func (c *conn) handshake(ctx context.Context) error {
	c.greeting.Do(func() {
		ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
		defer cancel()
		c.refused = c.HandshakeContext(ctx)
		c.known()

		if c.refused == nil { // closing TLS itself can wait for the peer
			c.unwatch = c.identity.AfterRevocation(c.ConnectionState(), func() { c.NetConn().Close() })
		}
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
	return c.TLSConn.Write(p)
}

// Close interrupts any operation in progress.
func (c *conn) Close() error {
	defer c.known()
	err := c.TLSConn.Close()

	c.greeting.Do(func() { c.refused = net.ErrClosed }) // or waits for the handshake that was just interrupted
	c.unwatch()
	return err
}
