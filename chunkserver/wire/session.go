package wire

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/internal/hosts"
)

// version is the protocol version. Both ends must match.
const version = 3

// helloTimeout bounds the handshake.
const helloTimeout = 5 * time.Second

// Dialer opens the network connection for a Conn. Tests replace it to inject failures.
type Dialer func(ctx context.Context, address string) (net.Conn, error)

// DialTCP is a Dialer without TLS, for trusted networks.
func DialTCP(ctx context.Context, address string) (net.Conn, error) {
	return hosts.Dial(ctx, new(net.Dialer), address)
}

// To returns a Dialer that, on TLS connections, rejects a peer whose certificate is not for role.
func (d Dialer) To(role Role) Dialer {
	return func(ctx context.Context, address string) (net.Conn, error) {
		nc, err := d(ctx, address)
		if err != nil {
			return nil, err
		}
		if err := identity.Expect(nc, role); err != nil {
			nc.Close()
			return nil, err
		}
		return nc, nil
	}
}

// Dial connects and performs the handshake. h handles the peer's requests.
func Dial(ctx context.Context, dial Dialer, address string, hello Hello, h Handler) (*Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, helloTimeout)
	defer cancel()
	nc, err := dial(ctx, address)
	if err != nil {
		return nil, fmt.Errorf("%w: dial %s: %w", ErrUnavailable, address, err)
	}
	if err := prepare(nc); err != nil {
		nc.Close()
		return nil, fmt.Errorf("%w: dial %s: %w", ErrUnavailable, address, err)
	}
	stop := context.AfterFunc(ctx, func() { nc.Close() })
	in := newReader(nc)
	hello.Version = version
	if err := handshake(nc, in, hello); err != nil {
		nc.Close()
		return nil, fmt.Errorf("handshake with %s: %w", address, err)
	}
	if !stop() {
		return nil, fmt.Errorf("%w: handshake with %s: %w", ErrUnavailable, address, ctx.Err())
	}
	c := newConn(nc, in)
	_, near := nc.RemoteAddr().(*net.UnixAddr)
	c.detaches = !near
	c.start(h)
	return c, nil
}

func handshake(nc net.Conn, in *reader, hello Hello) error {
	body, err := json.Marshal(hello)
	if err != nil {
		return err
	}
	h := header{length: uint32(len(body)), kind: KindHello}
	if _, err := nc.Write(append(h.append(nil), body...)); err != nil {
		return fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	h, text, err := in.readFrame()
	switch {
	case err != nil:
		return fmt.Errorf("%w: %w", ErrUnavailable, err)
	case h.kind != KindHello || h.flags != flagReply:
		return fmt.Errorf("%w: unexpected reply frame of kind %d, flags %d", chunk.ErrInvalid, h.kind, h.flags)
	case h.code != codeOK:
		return errorOf(h.code, text)
	}
	return nil
}

// Server accepts connections.
type Server struct {
	// Accept returns the handler for a new connection, or an error to reject it. The session's
	// previous connection is closed by then.
	Accept func(*Conn, Hello) (Handler, error)
	Log    *slog.Logger

	mu       sync.Mutex
	sessions map[string]*session
	conns    map[net.Conn]struct{} // all open connections
}

// session is the state shared by connections with the same Hello.Session.
type session struct {
	users int // connections being served; guarded by Server.mu

	mu     sync.Mutex // held while a connection replaces the previous one
	latest *Conn
}

// Serve accepts connections until ctx is canceled or a listener fails. It then closes the
// listeners, in order, and all connections, and waits for their goroutines.
func (s *Server) Serve(ctx context.Context, listeners ...net.Listener) error {
	s.mu.Lock()
	s.sessions = make(map[string]*session)
	s.conns = make(map[net.Conn]struct{})
	s.mu.Unlock()
	var running sync.WaitGroup
	defer running.Wait()
	accepting, ctx := errgroup.WithContext(ctx)
	accepting.Go(func() error {
		<-ctx.Done()
		for _, ln := range listeners {
			ln.Close()
		}
		return nil
	})
	for _, ln := range listeners {
		accepting.Go(func() error { return s.accept(ctx, ln, &running) })
	}
	err := accepting.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	for nc := range s.conns {
		nc.Close()
	}
	return err
}

// accept serves connections until ctx is canceled or the listener fails.
func (s *Server) accept(ctx context.Context, ln net.Listener, running *sync.WaitGroup) error {
	for {
		nc, err := ln.Accept()
		switch {
		case err == nil:
		case ctx.Err() != nil:
			return nil
		case temporary(err):
			time.Sleep(acceptPause)
			continue
		default:
			return fmt.Errorf("accept on %v: %w", ln.Addr(), err)
		}
		s.mu.Lock()
		s.conns[nc] = struct{}{}
		s.mu.Unlock()
		running.Go(func() { s.serve(nc) })
	}
}

// acceptPause is the delay after a temporary accept error.
const acceptPause = 20 * time.Millisecond

// temporary reports whether an accept error is temporary: the client aborted, or the machine is short
// of file descriptors or memory.
func temporary(err error) bool {
	for _, e := range []error{unix.ECONNABORTED, unix.EMFILE, unix.ENFILE, unix.ENOBUFS, unix.ENOMEM} {
		if errors.Is(err, e) {
			return true
		}
	}
	return false
}

// serve runs one connection from handshake to close.
func (s *Server) serve(nc net.Conn) {
	defer func() {
		nc.Close()
		s.mu.Lock()
		delete(s.conns, nc)
		s.mu.Unlock()
	}()
	if err := prepare(nc); err != nil {
		s.Log.Debug("connection closed before the handshake", "peer", nc.RemoteAddr().String(), "err", err)
		return
	}
	nc.SetDeadline(time.Now().Add(helloTimeout))
	in := newReader(nc)
	c := newConn(nc, in)
	hello, err := readHello(in)
	if err != nil {
		s.Log.Debug("invalid handshake", "peer", nc.RemoteAddr().String(), "err", err)
		return
	}
	if err := checkCaller(nc, hello.Role); err != nil {
		s.Log.Warn("caller's certificate does not match its role", "err", err)
		return
	}
	sess := s.join(hello.Session)
	defer s.leave(hello.Session, sess)
	if err := s.welcome(sess, c, hello); err != nil {
		reply := header{length: uint32(len(err.Error())), kind: KindHello, flags: flagReply, code: codeOf(err)}
		nc.Write(append(reply.append(nil), err.Error()...))
		return
	}
	<-c.Done()
	c.Close()
}

func (s *Server) join(name string) *session {
	s.mu.Lock()
	defer s.mu.Unlock()
	sess := s.sessions[name]
	if sess == nil {
		sess = new(session)
		s.sessions[name] = sess
	}
	sess.users++
	return sess
}

func (s *Server) leave(name string, sess *session) {
	s.mu.Lock()
	defer s.mu.Unlock()
	sess.users--
	if sess.users == 0 {
		delete(s.sessions, name)
	}
}

// maxHello is the size of the largest Hello, in bytes.
const maxHello = 1<<16 - 1

func readHello(in *reader) (Hello, error) {
	h, err := in.readHeader()
	if err != nil {
		return Hello{}, err
	}
	if h.kind != KindHello || h.length > maxHello {
		return Hello{}, fmt.Errorf("%w: not a handshake: % x", chunk.ErrInvalid, h.append(nil))
	}
	body, err := in.readPayload(h)
	if err != nil {
		return Hello{}, err
	}
	var hello Hello
	if err := json.Unmarshal(body, &hello); err != nil {
		return Hello{}, fmt.Errorf("%w: handshake: %w", chunk.ErrInvalid, err)
	}
	return hello, nil
}

// welcome makes c the connection of its session and starts it.
func (s *Server) welcome(sess *session, c *Conn, hello Hello) error {
	if hello.Version != version {
		return fmt.Errorf("%w: caller uses protocol version %d, this process uses %d", chunk.ErrInvalid, hello.Version, version)
	}
	if hello.Session == "" {
		return fmt.Errorf("%w: handshake has no session", chunk.ErrInvalid)
	}
	sess.mu.Lock()
	defer sess.mu.Unlock()
	if sess.latest != nil {
		sess.latest.Close()
		sess.latest = nil
	}
	// Queue the reply ahead of any request that Accept causes on c. start sends it.
	c.out.enqueue(header{kind: KindHello, flags: flagReply}, nil, part{})
	h, err := s.Accept(c, hello)
	if err != nil {
		return err
	}
	c.nc.SetDeadline(time.Time{}) // fails only if nc is closed, as start will notice
	sess.latest = c
	c.start(h)
	return nil
}

// checkCaller returns an error unless the caller's certificate allows the role that it claims. A metadata server may
// call as a gateway, because it runs one for the API's data routes.
func checkCaller(nc net.Conn, claimed Role) error {
	if claimed == RoleGateway && identity.Expect(nc, RoleServer) == nil {
		return nil
	}
	return identity.Expect(nc, claimed)
}
