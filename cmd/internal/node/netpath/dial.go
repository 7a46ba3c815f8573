package netpath

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/internal/hosts"
)

// errNotServed means that no role of the peer's process listens on a port.
var errNotServed = errors.New("no role of the node listens on that port")

// Context returns a context with which hosts.Dial, and so each dialer of a role, uses the chosen paths.
func (t *Table) Context(ctx context.Context) context.Context { return hosts.WithRoute(ctx, t.dial) }

// A route is the way to one port of a peer.
type route struct {
	via       netip.AddrPort // the path port at a storage address; zero for the main address
	undecided bool           // the chosen path does not answer, so open connections stay where they are
	mainUp    bool
	doubtful  bool // it uses the main network, from which this node is cut off
}

// doubtfulTimeout bounds an attempt on a doubtful route. A chunkserver that seeks the leader tries the servers one by
// one. If a witness cost it the usual second, the leader would meanwhile take it for failed.
const doubtfulTimeout = 100 * time.Millisecond

// peerAt returns the peer that listens at an address, or nil. Several nodes can share a host. mu must be held.
func (t *Table) peerAt(target address.HostPort) (found *peer) {
	for _, p := range t.peers[target.Host] {
		if p.at.Port <= target.Port && (found == nil || p.at.Port > found.at.Port) {
			found = p
		}
	}
	return found
}

// routeTo returns the route for new connections to an address. mu must be held.
func (t *Table) routeTo(target address.HostPort) route {
	p := t.peerAt(target)
	if p == nil {
		return route{doubtful: t.lan.cutOff}
	}
	chosen := p.chosen[control]
	if target.Port > (address.Server{HostPort: p.at}).Control().Port {
		chosen = p.chosen[data]
	}
	// A silent peer may return without its storage addresses, so new connections try the main one.
	r := route{undecided: !chosen.up, mainUp: p.main().up}
	if chosen.up && chosen.storage.IsValid() {
		r.via = netip.AddrPortFrom(chosen.storage, uint16(p.at.Port+portOffset))
	}
	r.doubtful = t.lan.cutOff && !r.via.IsValid()
	return r
}

// dial implements hosts.Route. If the path changes meanwhile, it starts again on the new one.
func (t *Table) dial(ctx context.Context, d *net.Dialer, to string) (net.Conn, error) {
	var target address.HostPort
	if target.UnmarshalText([]byte(to)) != nil {
		return hosts.Dial(ctx, d, to)
	}
	for {
		attempt, cancel := context.WithCancel(ctx)
		t.mu.Lock()
		r := t.routeTo(target)
		l := &link{target: target, via: r.via, doubtful: r.doubtful, cancel: cancel}
		t.links.add(l)
		t.mu.Unlock()

		conn, fixed, err := connect(attempt, d, target, r)
		cancel()

		t.mu.Lock()
		stray := l.stray
		l.settle(conn, fixed)
		t.mu.Unlock()
		if !stray {
			return conn, err
		}
		if conn != nil {
			conn.Close()
		}
		if ctx.Err() != nil {
			return nil, &net.OpError{Op: "dial", Net: "tcp", Err: ctx.Err()}
		}
	}
}

// connect opens a connection on a route. fixed means that only the main address serves the port, because
// its role runs in a process of its own.
func connect(ctx context.Context, d *net.Dialer, target address.HostPort, r route) (conn net.Conn, fixed bool, err error) {
	if r.doubtful {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, doubtfulTimeout)
		defer cancel()
	}
	if !r.via.IsValid() {
		conn, err = hosts.Dial(ctx, d, target.String())
		return conn, false, err
	}
	conn, err = dialPathPort(ctx, d, r.via.String(), target.Port)
	if !errors.Is(err, errNotServed) || !r.mainUp {
		return conn, false, err
	}
	direct, err := hosts.Dial(ctx, d, target.String())
	if err != nil {
		return nil, false, err
	}
	conn, err = dialPathPort(ctx, d, r.via.String(), target.Port) // the node's role may have started in between
	if errors.Is(err, errNotServed) {
		return direct, true, nil
	}
	direct.Close()
	return conn, false, err
}

// dialPathPort connects to a path port, and asks for the role on a port. Its error does not wrap ECONNREFUSED:
// a refusal here does not show that the role is dead.
func dialPathPort(ctx context.Context, d *net.Dialer, at string, port int) (net.Conn, error) {
	conn, err := hosts.Dial(ctx, d, at)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: fmt.Errorf("port %d: %v", port, err)}
	}
	keep := context.AfterFunc(ctx, func() { conn.Close() })
	var reply [1]byte
	_, err = conn.Write(binary.BigEndian.AppendUint16([]byte{protocol}, uint16(port)))
	if err == nil {
		_, err = io.ReadFull(conn, reply[:])
	}
	switch {
	case !keep():
		err = ctx.Err()
	case err == nil && reply[0] != accepted:
		err = errNotServed
	}
	if err != nil {
		conn.Close()
		return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: conn.RemoteAddr(), Err: fmt.Errorf("port %d: %w", port, err)}
	}
	return conn, nil
}

// A link is a connection of a role, or an attempt to open one. The role gets the socket itself and not a
// wrapper, because the data path makes its own system calls.
type link struct {
	target   address.HostPort
	via      netip.AddrPort
	doubtful bool               // see route
	cancel   context.CancelFunc // ends the attempt; nil after it
	conn     *net.TCPConn       // nil during the attempt, and if that has failed
	fixed    bool               // no switch applies to it: it was accepted, or its port has no other path
	stray    bool               // a switch has taken it
}

// settle records the end of the attempt.
func (l *link) settle(conn net.Conn, fixed bool) {
	if l.stray { // reset reads its fields without the lock
		return
	}
	l.conn, _ = conn.(*net.TCPConn)
	l.cancel, l.fixed = nil, fixed
	if fixed {
		l.via = netip.AddrPort{}
	}
}

// ended reports whether the attempt has failed, or the role has closed the connection.
func (l *link) ended() bool {
	if l.conn == nil {
		return l.cancel == nil
	}
	return withSocket(l.conn, func(int) error { return nil }) != nil
}

// links holds the links that may be open.
type links struct {
	all  []*link
	open int // their number after the last pruning
}

func (ls *links) add(l *link) {
	if len(ls.all) > 2*ls.open+16 {
		ls.all = slices.DeleteFunc(ls.all, (*link).ended)
		ls.open = len(ls.all)
	}
	ls.all = append(ls.all, l)
}

// takeStrays removes and returns the links that are not on their route. The caller must reset them.
func (ls *links) takeStrays(routeTo func(address.HostPort) route) (strays []*link) {
	for _, l := range ls.all {
		r := routeTo(l.target)
		moved := !l.fixed && !r.undecided && r.via != l.via
		tooPatient := l.cancel != nil && r.doubtful && !l.doubtful
		if moved || tooPatient {
			l.stray = true
			strays = append(strays, l)
		}
	}
	ls.all = slices.DeleteFunc(ls.all, func(l *link) bool { return l.stray })
	return strays
}

// reset ends links. It discards their unsent data, which the kernel would deliver when the path returns.
func reset(strays []*link) {
	for _, l := range strays {
		if l.cancel != nil {
			l.cancel()
		}
		if l.conn != nil {
			_ = l.conn.SetLinger(0) // fails only if the role has closed it
			l.conn.Close()
		}
	}
}

// lastDelivery returns when this node last sent data on the main network that another machine has acknowledged.
func (ls *links) lastDelivery(now time.Time) (last time.Time) {
	for _, l := range ls.all {
		if l.conn == nil || l.via.IsValid() || ipOf(l.conn.LocalAddr()) == ipOf(l.conn.RemoteAddr()) {
			continue
		}
		var info *unix.TCPInfo
		err := withSocket(l.conn, func(fd int) (err error) {
			info, err = unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
			return err
		})
		if err != nil || info.State != unix.BPF_TCP_ESTABLISHED || info.Unacked > 0 || info.Notsent_bytes > 0 {
			continue
		}
		if sent := now.Add(-time.Duration(info.Last_data_sent) * time.Millisecond); sent.After(last) {
			last = sent
		}
	}
	return last
}

// withSocket calls use with the descriptor of a connection. It fails if that is closed.
func withSocket(conn *net.TCPConn, use func(fd int) error) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	var failure error
	if err := raw.Control(func(fd uintptr) { failure = use(int(fd)) }); err != nil {
		return err
	}
	return failure
}

// ipOf returns the IP address of one end of a TCP connection.
func ipOf(end net.Addr) netip.Addr {
	at, _ := end.(*net.TCPAddr)
	return at.AddrPort().Addr().Unmap()
}
