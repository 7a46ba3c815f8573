package nbd

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/turn"
	"github.com/localsnap/localsnap/internal/sleep"
)

// Server serves exports. Set its fields before use. A zero limit selects the default.
type Server struct {
	Exports Exports
	Log     *slog.Logger // nil disables logging

	// TLS, if set, is required on all connections.
	TLS *tls.Config
	// ExportsOf returns the exports that a connection's client may use. With TLS, the connection
	// is a *tls.Conn. If ExportsOf is nil, every client uses Exports.
	ExportsOf func(net.Conn) Exports

	// Memory bounds the number of connections and their total in-flight bytes. Servers where it
	// is nil share 512 MiB.
	Memory *Memory

	// DrainTimeout bounds how long an ending connection may take to finish its in-flight
	// requests and send their replies.
	DrainTimeout time.Duration

	// Only tests set the following fields.

	// maxNegotiating bounds the connections per Serve that are still negotiating. Further ones
	// wait in the listen queue.
	maxNegotiating int
	// maxInFlight bounds a connection's requests that have been read and have no reply yet.
	maxInFlight int
	// handshakeTimeout bounds the whole negotiation.
	handshakeTimeout time.Duration
	// joinTimeout bounds how long a write waits for the rest of an adjacent one that has begun to arrive.
	joinTimeout time.Duration
}

const (
	defaultMaxNegotiating   = 256
	defaultMaxInFlight      = 128
	defaultHandshakeTimeout = 30 * time.Second
	defaultDrainTimeout     = 10 * time.Second
)

// maxAcceptPause caps the backoff after a failed accept, which usually means that the process
// is out of file descriptors.
const maxAcceptPause = time.Second

// longAgo is an expired deadline, which interrupts blocked I/O.
var longAgo = time.Unix(1, 0)

// withDefaults returns a copy of s with all defaults filled in.
func (s *Server) withDefaults() Server {
	full := *s
	full.Log = cmp.Or(s.Log, slog.New(slog.DiscardHandler))
	full.DrainTimeout = cmp.Or(s.DrainTimeout, defaultDrainTimeout)
	full.Memory = cmp.Or(s.Memory, common)
	full.maxNegotiating = cmp.Or(s.maxNegotiating, defaultMaxNegotiating)
	full.maxInFlight = cmp.Or(s.maxInFlight, defaultMaxInFlight)
	full.handshakeTimeout = cmp.Or(s.handshakeTimeout, defaultHandshakeTimeout)
	full.joinTimeout = cmp.Or(s.joinTimeout, defaultJoinTimeout)
	return full
}

// Serve accepts stream connections until ctx ends. It then closes the listener, drains every
// connection as the package comment describes, and returns nil. If the listener is closed
// externally, it drains in the same way and returns an error.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	limits := s.withDefaults()
	ctx, cancel := context.WithCancel(ctx)
	var conns sync.WaitGroup
	defer conns.Wait()
	defer cancel()
	defer l.Close()
	stop := context.AfterFunc(ctx, func() { l.Close() })
	defer stop()

	slots := make(chan struct{}, limits.maxNegotiating)
	for {
		select {
		case slots <- struct{}{}:
		case <-ctx.Done():
			return nil
		}
		conn, err := accept(ctx, l, limits.Log)
		if ctx.Err() != nil {
			if err == nil {
				conn.Close()
			}
			return nil
		}
		if err != nil {
			return fmt.Errorf("nbd: serve %v: %w", l.Addr(), err)
		}
		conns.Go(func() {
			_ = s.serveConn(ctx, conn, func() { <-slots }) // logs its own error
		})
	}
}

// accept returns the next connection. It retries with backoff until ctx ends or the listener is
// closed.
func accept(ctx context.Context, l net.Listener, log *slog.Logger) (net.Conn, error) {
	delays := sleep.Backoff{Min: 5 * time.Millisecond, Max: maxAcceptPause}
	for {
		conn, err := l.Accept()
		if err == nil || errors.Is(err, net.ErrClosed) {
			return conn, err
		}
		pause := delays.Next()
		log.Warn("nbd: accept", "err", err, "pause", pause)
		if err := sleep.For(ctx, pause); err != nil {
			return nil, err
		}
	}
}

// ServeConn is Serve for one connection that the caller has accepted. It closes conn.
func (s *Server) ServeConn(ctx context.Context, conn net.Conn) {
	_ = s.serveConn(ctx, conn, func() {}) // logs its own error
}

// serveConn serves one connection and closes it. It calls negotiated when the handshake has
// succeeded or failed. It returns nil if the client disconnected between messages or ctx ended.
func (s *Server) serveConn(ctx context.Context, conn net.Conn, negotiated func()) error {
	limits := s.withDefaults()
	log := limits.Log.With("client", conn.RemoteAddr())

	chosen, err := handshake(ctx, conn, &limits, log)
	negotiated()
	done := false
	defer func() { chosen.conn.Close() }() // conn, or the TLS connection on top of it
	if chosen.device != nil {
		log = log.With("export", chosen.export)
		defer chosen.budget.leave()
		defer func() {
			if err := chosen.close(done); err != nil {
				log.Warn("nbd: close device", "err", err)
			}
		}()
	}
	if err == nil {
		log.Info("nbd: export opened", "size", chosen.info.Size, "read_only", chosen.info.ReadOnly)
		err = newTransmission(chosen, &limits, log).run(ctx)
		done = err == nil
	}
	switch {
	case errors.Is(err, io.EOF), errors.Is(err, errAborted), ctx.Err() != nil:
		log.Debug("nbd: connection ended", "err", err)
		return nil
	case err != nil:
		log.Info("nbd: connection broken", "err", err)
		return fmt.Errorf("nbd: connection of %v: %w", conn.RemoteAddr(), err)
	}
	log.Debug("nbd: client disconnected")
	return nil
}

// handshake negotiates until ctx or the timeout ends. Even on error, the returned session holds
// the connection and any device that was opened.
func handshake(ctx context.Context, conn net.Conn, limits *Server, log *slog.Logger) (session, error) {
	ctx, cancel := context.WithTimeout(ctx, limits.handshakeTimeout)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { conn.SetDeadline(longAgo) })

	input := &backlog{source: turn.Reader(conn), socket: turn.SocketOf(conn)}
	n := negotiation{
		session: session{conn: conn, in: bufio.NewReaderSize(input, readAheadSize), backlog: input},
		exports: limits.Exports,
		join: func() (*budget, error) {
			b, err := limits.Memory.join(limits.maxInFlight)
			if err != nil {
				log.Warn("nbd: connection refused", "err", err)
			}
			return b, err
		},
		out: bufio.NewWriter(conn), tls: limits.TLS, exportsOf: limits.ExportsOf,
	}
	if n.tls == nil {
		n.selectExports()
	}
	// Opening the export times out earlier, which leaves time to send the error.
	exports, cancel := context.WithTimeout(ctx, limits.handshakeTimeout*9/10)
	defer cancel()
	err := n.run(exports)
	if !stop() { // the deadline has been or will be set, so the connection is unusable
		err = fmt.Errorf("handshake: %w", context.Cause(ctx))
	}
	return n.session, err
}
