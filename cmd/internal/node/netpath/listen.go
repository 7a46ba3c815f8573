package netpath

import (
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/internal/hosts"
	"github.com/localsnap/localsnap/internal/sleep"
)

// A connection to the path port begins with
//
//	u8 protocol | u16 port, big-endian
//
// The node replies with one byte. If that is accepted, the rest belongs to the role on that port.
const (
	protocol = 1
	accepted = 1
	refused  = 0

	probePort = 0 // stands for the Table itself
)

const (
	// maxArriving bounds the connections that have not named their port yet, and those that wait for each role.
	maxArriving = 256
	// arrivalTimeout is how long a connection may take to name its port.
	arrivalTimeout = 5 * time.Second
	// listenPause is the delay after a failure to listen or to accept.
	listenPause = time.Second
)

// portAddresses returns the keys of Table.ports for a node's storage addresses.
func portAddresses(storage []netip.Addr) []netip.Addr {
	if len(storage) == 0 {
		return nil
	}
	return append([]netip.Addr{{}}, storage...)
}

// portAt returns the path port at a key of Table.ports.
func (t *Table) portAt(storage netip.Addr) address.HostPort {
	at := t.cfg.Address.Plus(portOffset)
	if storage.IsValid() {
		at.Host = storage.String()
	}
	return at
}

// reopenPort opens the path port at an address that Set has accepted before. The machine may lack the address
// until its link is up. mu must be held.
func (t *Table) reopenPort(at netip.Addr) {
	l, err := hosts.ListenAbsent(t.portAt(at).String())
	if err != nil {
		t.cfg.Log.Error("cannot open the path port, so peers cannot use this address; free the port, and repeat localsnap node set", "err", err)
		return
	}
	t.servePort(at, l)
}

// servePort accepts connections at the path port until l is closed. mu must be held.
func (t *Table) servePort(at netip.Addr, l net.Listener) {
	t.ports[at] = l
	t.running.Go(func() {
		for {
			conn, err := l.Accept()
			if errors.Is(err, net.ErrClosed) {
				return
			}
			if err != nil { // the machine is short of descriptors or memory
				sleep.For(t.ctx, listenPause)
				continue
			}
			select {
			case t.arriving <- struct{}{}:
				t.running.Go(func() {
					defer func() { <-t.arriving }()
					t.pass(conn)
				})
			default:
				conn.Close()
			}
		}
	})
}

// pass gives a connection to the role whose port it names, or closes it.
func (t *Table) pass(conn net.Conn) {
	var head [3]byte
	keep := t.closeWithTable(conn)
	conn.SetDeadline(time.Now().Add(arrivalTimeout))
	_, err := io.ReadFull(conn, head[:])
	if !keep() || err != nil || head[0] != protocol {
		conn.Close()
		return
	}
	t.mu.Lock()
	to := t.inboxes[int(binary.BigEndian.Uint16(head[1:]))]
	t.mu.Unlock()
	if to == nil {
		conn.Write([]byte{refused}) // after a failure, the dialer sees the connection end
		conn.Close()
		return
	}
	_, err = conn.Write([]byte{accepted})
	if err != nil || conn.SetDeadline(time.Time{}) != nil || !to.offer(conn) {
		conn.Close()
	}
}

// Extend returns a listener that accepts the connections of a role's TCP listener, and those that reach its
// port through a storage address. Only one goroutine may call its Accept.
func (t *Table) Extend(l net.Listener) net.Listener {
	tcp, ok := l.(hosts.Listener)
	if !ok {
		return l
	}
	return t.newInbox(tcp.Addr().(*net.TCPAddr).Port, tcp)
}

// Redirected returns a listener for only those connections that reach a port through a storage address.
func (t *Table) Redirected(port int) net.Listener { return t.newInbox(port, nil) }

// An inbox is a role's listener.
type inbox struct {
	table *Table
	port  int
	tcp   hosts.Listener // may be nil

	mu     sync.Mutex // held to send on queue, and to close it
	queue  chan net.Conn
	closed bool
}

func (t *Table) newInbox(port int, tcp hosts.Listener) *inbox {
	in := &inbox{table: t, port: port, tcp: tcp, queue: make(chan net.Conn, maxArriving)}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.inboxes[port] = in
	return in
}

// offer queues a connection, unless the inbox is closed or full.
func (in *inbox) offer(conn net.Conn) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.closed || len(in.queue) == cap(in.queue) {
		return false
	}
	in.queue <- conn
	if in.tcp != nil {
		in.tcp.SetDeadline(time.Unix(1, 0)) // interrupts Accept
	}
	return true
}

// Accept implements net.Listener.
func (in *inbox) Accept() (net.Conn, error) {
	for in.tcp != nil {
		in.tcp.SetDeadline(time.Time{}) // before the look at the queue, so that no interruption is lost
		if len(in.queue) > 0 {
			break
		}
		conn, err := in.tcp.Accept()
		if errors.Is(err, os.ErrDeadlineExceeded) {
			continue
		}
		if err != nil {
			return nil, err
		}
		in.table.mu.Lock()
		in.table.links.add(&link{conn: conn.(*net.TCPConn), fixed: true})
		in.table.mu.Unlock()
		return conn, nil
	}
	conn, open := <-in.queue
	if !open {
		return nil, net.ErrClosed
	}
	return conn, nil
}

// Addr implements net.Listener.
func (in *inbox) Addr() net.Addr {
	if in.tcp != nil {
		return in.tcp.Addr()
	}
	return &net.TCPAddr{Port: in.port}
}

// Close implements net.Listener.
func (in *inbox) Close() error {
	in.table.mu.Lock()
	if in.table.inboxes[in.port] == in {
		delete(in.table.inboxes, in.port)
	}
	in.table.mu.Unlock()
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.closed {
		return nil
	}
	in.closed = true
	close(in.queue)
	for conn := range in.queue {
		conn.Close()
	}
	if in.tcp == nil {
		return nil
	}
	return in.tcp.Close()
}
