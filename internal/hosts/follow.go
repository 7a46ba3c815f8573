package hosts

import (
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"
)

// A Listener is a TCP listener whose Accept can be interrupted with a deadline. Its socket is accessible.
type Listener interface {
	net.Listener
	syscall.Conn
	SetDeadline(time.Time) error
}

// A follower listens on an address of a name, and moves when the name no longer has that address. So a
// machine stays reachable after DHCP has given it another address. Accepted connections are not affected.
type follower struct {
	table *table
	host  string

	mu       sync.Mutex
	socket   *net.TCPListener
	deadline time.Time
	closed   bool
	refused  netip.Addr // the last address to which it could not move, so that the log names it only once
}

// follow returns a listener that starts with socket, and follows host until it is closed.
func (t *table) follow(host string, socket *net.TCPListener) *follower {
	f := &follower{table: t, host: host, socket: socket}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.followers[f] = struct{}{}
	return f
}

// moveFollowers passes the result of a lookup to the followers of that name.
func (t *table) moveFollowers(host string, addresses []netip.Addr) {
	t.mu.Lock()
	followers := slices.Collect(maps.Keys(t.followers))
	t.mu.Unlock()
	for _, f := range followers {
		if f.host == host {
			f.move(addresses)
		}
	}
}

// move replaces the socket, unless its address is among those of the name. It keeps the old socket while the
// machine lacks the new address, because DNS may be wrong. The next lookup repeats the attempt.
func (f *follower) move(addresses []netip.Addr) {
	f.mu.Lock()
	defer f.mu.Unlock()
	bound := f.socket.Addr().(*net.TCPAddr).AddrPort()
	from := bound.Addr().Unmap()
	if f.closed || len(addresses) == 0 || slices.Contains(addresses, from) {
		return
	}
	to := preferred(addresses)
	if to.IsLoopback() && !from.IsLoopback() { // /etc/hosts often maps the machine's own name to 127.0.1.1
		return
	}
	socket, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(netip.AddrPortFrom(to, bound.Port())))
	if err != nil {
		if to != f.refused {
			f.table.log.Warn("cannot listen on the new address of this machine's name; keeping the old one", "host", f.host, "old", bound, "err", err)
		}
		f.refused = to
		return
	}
	f.table.log.Info("listening on the new address of this machine's name", "host", f.host, "old", bound, "new", socket.Addr())
	socket.SetDeadline(f.deadline)
	f.socket.Close() // interrupts Accept
	f.socket, f.refused = socket, netip.Addr{}
}

// preferred returns the address of a name on which to listen: the first IPv4 address, if there is one.
func preferred(addresses []netip.Addr) netip.Addr {
	return addresses[max(0, slices.IndexFunc(addresses, netip.Addr.Is4))]
}

func (f *follower) current() *net.TCPListener {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.socket
}

// Accept implements net.Listener.
func (f *follower) Accept() (net.Conn, error) {
	for {
		socket := f.current()
		conn, err := socket.Accept()
		if err == nil || socket == f.current() {
			return conn, err
		}
	}
}

// Addr implements net.Listener.
func (f *follower) Addr() net.Addr { return f.current().Addr() }

// SetDeadline implements Listener.
func (f *follower) SetDeadline(deadline time.Time) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.deadline = deadline
	return f.socket.SetDeadline(deadline)
}

// SyscallConn implements syscall.Conn, so that a server can empty the queue of the present socket.
func (f *follower) SyscallConn() (syscall.RawConn, error) { return f.current().SyscallConn() }

// Close implements net.Listener.
func (f *follower) Close() error {
	f.table.mu.Lock()
	delete(f.table.followers, f)
	f.table.mu.Unlock()
	f.mu.Lock()
	defer f.mu.Unlock()
	f.closed = true
	return f.socket.Close()
}
