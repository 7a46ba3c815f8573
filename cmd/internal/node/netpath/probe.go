package netpath

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/internal/hosts"
	"github.com/localsnap/localsnap/internal/sleep"
)

// Each path has one connection for its probes, with the same TLS handshake as the roles' connections. Its
// messages are
//
//	u16 length, big-endian | body
//
// The first body is a greeting. The peer echoes each later one. Those fill a whole TCP segment, so a path that
// drops large packets in either direction does not answer.

const (
	// connectTimeout bounds the opening of a probe's connection, and how long the peer's kernel may leave a
	// probe unacknowledged. A new connection notices a repair sooner than TCP's retransmissions would.
	connectTimeout = 2 * time.Second
	// echoTimeout bounds the wait for a process that is paused or starved.
	echoTimeout = 10 * time.Second
	// unreachedPause is the delay between attempts on a path that has never answered.
	unreachedPause = time.Second
	// maxProbe exceeds a jumbo frame.
	maxProbe = 10 << 10
)

// errNewMTU ends a probe's connection. It would keep its old segment size, unlike the roles' next connections.
var errNewMTU = errors.New("the MTU has changed")

// A greeting names the main addresses of both nodes. A private address may belong to another machine.
type greeting struct{ From, To string }

// A visit is a connection on which a peer probes this node.
type visit struct {
	from string     // the peer's main address
	at   netip.Addr // the address of this node that it has reached
	last time.Time  // of its latest probe; guarded by Table.mu
}

// startProbes probes the paths of a peer that are new. mu must be held.
func (t *Table) startProbes(p *peer) {
	for _, path := range p.paths {
		if path.stop != nil || t.ctx.Err() != nil {
			continue
		}
		ctx, stop := context.WithCancel(t.ctx)
		path.stop = stop
		t.running.Go(func() { t.keepProbing(ctx, p, path) })
	}
}

func stopProbes(paths []*path) {
	for _, path := range paths {
		if path.stop != nil {
			path.stop()
		}
	}
}

func (t *Table) keepProbing(ctx context.Context, p *peer, path *path) {
	for last := ""; ctx.Err() == nil; {
		if err := t.probe(ctx, p, path); err.Error() != last {
			last = err.Error()
			t.cfg.Log.Debug("a probe of a network path has failed", "peer", p.at.String(), "err", err)
		}
		pause := unreachedPause
		t.mu.Lock()
		if path.reached {
			pause = roundTime / 2
		}
		t.mu.Unlock()
		sleep.For(ctx, pause)
	}
}

// probe sends one probe per round on one connection. It returns the error that has ended that.
func (t *Table) probe(ctx context.Context, p *peer, path *path) error {
	conn, err := t.dialProbe(ctx, p, path)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	hello, _ := json.Marshal(greeting{From: t.cfg.Address.String(), To: p.at.String()}) // strings cannot fail
	if err := conn.send(hello); err != nil {
		return err
	}
	for {
		if err := conn.send(conn.buffer[2:][:conn.segmentSize()]); err != nil {
			return err
		}
		if _, err := conn.receive(); err != nil {
			return err
		}
		t.mu.Lock()
		path.answered = true
		t.mu.Unlock()
		select {
		case <-path.due:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// dialProbe connects to a peer on one path. The peer's certificate must name its main address.
func (t *Table) dialProbe(ctx context.Context, p *peer, path *path) (*probeConn, error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	main := p.at.Plus(portOffset)
	at := main
	if path.storage.IsValid() {
		at.Host = path.storage.String()
	}
	ctx = hosts.WithRoute(ctx, func(ctx context.Context, d *net.Dialer, _ string) (net.Conn, error) {
		return dialPathPort(ctx, d, at.String(), probePort)
	})
	nc, err := t.cfg.Identity.Dialer(identity.Server, identity.Chunkserver, identity.Gateway)(ctx, main.String())
	if err != nil {
		return nil, err
	}
	conn, err := newProbeConn(nc)
	if err != nil {
		return nil, err
	}
	// Without a route of its own, a storage address follows the default route. That path would be the LAN again.
	if source := ipOf(nc.LocalAddr()); path.storage.IsValid() && source == t.mainIP() && !source.IsLoopback() {
		conn.Close()
		return nil, fmt.Errorf("the route to %s uses the main network", path.storage)
	}
	return conn, nil
}

// mainIP returns the IP address of the node's main address, if the path port is open there.
func (t *Table) mainIP() netip.Addr {
	t.mu.Lock()
	defer t.mu.Unlock()
	if l := t.ports[netip.Addr{}]; l != nil {
		return ipOf(l.Addr())
	}
	return netip.Addr{}
}

// closeWithTable closes c when the Table is closed, unless keep is called before. keep reports whether it was.
func (t *Table) closeWithTable(c io.Closer) (keep func() bool) {
	return context.AfterFunc(t.ctx, func() { c.Close() })
}

// answerProbes serves the peers' probes until the Table is closed.
func (t *Table) answerProbes(l net.Listener) {
	t.closeWithTable(l)
	for {
		nc, err := l.Accept()
		if err != nil {
			return
		}
		t.running.Go(func() {
			err := t.echo(nc)
			t.cfg.Log.Debug("a peer's probes have ended", "from", nc.RemoteAddr().String(), "err", err)
		})
	}
}

// echo answers the probes on one connection. It returns the error that has ended that.
func (t *Table) echo(nc net.Conn) error {
	conn, err := newProbeConn(nc)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer t.closeWithTable(conn)()
	body, err := conn.receive()
	if err != nil {
		return err
	}
	var hello greeting
	if json.Unmarshal(body, &hello) != nil || hello.To != t.cfg.Address.String() {
		return fmt.Errorf("the probe is meant for %.64q", hello.To)
	}
	v := &visit{from: hello.From, at: ipOf(nc.LocalAddr())}
	defer func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.visits, v)
	}()
	for echoed := false; ; echoed = true {
		if body, err = conn.receive(); err != nil {
			return err
		}
		if echoed { // the peer has received the last echo, so large packets pass in both directions
			t.mu.Lock()
			v.last, t.visits[v] = time.Now(), struct{}{}
			t.mu.Unlock()
		}
		if err := conn.send(body); err != nil {
			return err
		}
	}
}

// A probeConn is either end of a connection for probes.
type probeConn struct {
	net.Conn
	socket *net.TCPConn
	mtu    int // when it was opened
	buffer [2 + maxProbe]byte
}

// newProbeConn takes ownership of nc, even on failure.
func newProbeConn(nc net.Conn) (*probeConn, error) {
	plain := nc
	if secured, ok := nc.(interface{ NetConn() net.Conn }); ok {
		plain = secured.NetConn()
	}
	socket, ok := plain.(*net.TCPConn)
	if !ok {
		nc.Close()
		return nil, errors.New("the probe's connection does not use TCP")
	}
	err := withSocket(socket, func(fd int) error {
		return unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(connectTimeout.Milliseconds()))
	})
	if err != nil {
		nc.Close()
		return nil, err
	}
	c := &probeConn{Conn: nc, socket: socket}
	c.mtu = c.currentMTU()
	return c, nil
}

// option returns a socket option, or 0 if the connection has ended.
func (c *probeConn) option(level, name int) (value int) {
	err := withSocket(c.socket, func(fd int) (err error) {
		value, err = unix.GetsockoptInt(fd, level, name)
		return err
	})
	if err != nil {
		return 0
	}
	return value
}

func (c *probeConn) currentMTU() int {
	if ipOf(c.LocalAddr()).Is4() {
		return c.option(unix.IPPROTO_IP, unix.IP_MTU)
	}
	return c.option(unix.IPPROTO_IPV6, unix.IPV6_MTU)
}

func (c *probeConn) segmentSize() int {
	return min(maxProbe, c.option(unix.IPPROTO_TCP, unix.TCP_MAXSEG))
}

// send sends one message. body may be part of c.buffer.
func (c *probeConn) send(body []byte) error {
	if c.currentMTU() > c.mtu {
		return errNewMTU
	}
	n := copy(c.buffer[2:], body)
	binary.BigEndian.PutUint16(c.buffer[:], uint16(n))
	c.SetWriteDeadline(time.Now().Add(echoTimeout))
	_, err := c.Write(c.buffer[:2+n])
	return err
}

// receive returns the body of the next message, which is part of c.buffer.
func (c *probeConn) receive() ([]byte, error) {
	c.SetReadDeadline(time.Now().Add(echoTimeout))
	if _, err := io.ReadFull(c, c.buffer[:2]); err != nil {
		return nil, err
	}
	n := int(binary.BigEndian.Uint16(c.buffer[:]))
	if n > maxProbe {
		return nil, fmt.Errorf("a probe has %d bytes; the limit is %d", n, maxProbe)
	}
	body := c.buffer[2:][:n]
	_, err := io.ReadFull(c, body)
	return body, err
}
