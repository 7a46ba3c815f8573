package netpath

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/hosts"
)

// unstarted returns a table whose peers have one storage address each. It sends no probes, so a test decides
// which paths answer.
func unstarted(t *testing.T, peers ...int) *Table {
	table := Open(config(t, 1, loopback(11)))
	table.Close()
	var nodes []inventory.Peer
	for _, n := range peers {
		at := config(t, n).Address
		nodes = append(nodes, inventory.Peer{Name: at.Host, Address: at.String(), Storage: []netip.Addr{loopback(10 + n)}})
	}
	table.Learn(nodes)
	return table
}

// A driver runs the rounds of an unstarted table in virtual time.
type driver struct {
	*Table
	now time.Time
}

// run runs rounds in which the peers answer on the named paths, m and a. It reports whether Changed was signaled.
func (d *driver) run(span time.Duration, answering string) (changed bool) {
	for range span / roundTime {
		for _, p := range d.others() {
			for i, path := range p.paths {
				path.answered = slices.Contains([]byte(answering), pathNames[i])
			}
		}
		d.now = d.now.Add(roundTime)
		reset(d.round(d.now))
	}
	select {
	case <-d.Changed():
		return true
	default:
		return false
	}
}

func drive(t *testing.T, peers ...int) *driver {
	d := &driver{unstarted(t, peers...), time.Now()}
	d.run(time.Second, "ma")
	return d
}

// Each signal makes the node send a report to the leader.
func TestChangedFollowsTheReport(t *testing.T) {
	d := drive(t, 2)
	if d.run(time.Minute, "ma") {
		t.Error("healthy paths signal a change")
	}
	d.lan.proven = d.now.Add(time.Second) // a witness acknowledges data after the peer's main path has failed
	if !d.run(time.Second, "a") || d.Isolated() {
		t.Fatalf("the failure of a path signals no change, or isolates the node: %t", d.Isolated())
	}
	if changed := d.run(2*proofLife, "a"); !changed || !d.Isolated() {
		t.Errorf("without further deliveries, changed is %t and isolated is %t", changed, d.Isolated())
	}
}

func TestStrays(t *testing.T) {
	storage := netip.AddrPortFrom(loopback(12), 5570)
	attempting := func() {}
	for _, tt := range []struct {
		name  string
		link  *link
		route route
		stray bool
	}{
		{"it is on its route", &link{via: storage}, route{via: storage}, false},
		{"its path has failed", &link{via: storage}, route{}, true},
		{"a better path has returned", &link{}, route{via: storage}, true},
		{"the peer is only paused", &link{via: storage}, route{undecided: true}, false},
		{"its role has no other path", &link{fixed: true}, route{via: storage}, false},
		{"an attempt would wait for a lost LAN", &link{cancel: attempting}, route{doubtful: true}, true},
		{"that attempt is short already", &link{cancel: attempting, doubtful: true}, route{doubtful: true}, false},
		{"an open connection may survive that", &link{}, route{doubtful: true}, false},
	} {
		ls := links{all: []*link{tt.link}}
		strays := ls.takeStrays(func(address.HostPort) route { return tt.route })
		if got := len(strays) == 1; got != tt.stray || len(strays)+len(ls.all) != 1 {
			t.Errorf("%s: %d links are strays, and %d remain", tt.name, len(strays), len(ls.all))
		}
	}
}

// accept returns the next connection of a listener, with a deadline.
func accept(t *testing.T, l net.Listener) net.Conn {
	t.Helper()
	conn, err := l.Accept()
	must(t, err)
	t.Cleanup(func() { conn.Close() })
	must(t, conn.SetDeadline(time.Now().Add(time.Minute)))
	return conn
}

// awaitEnd requires that the other end closes a connection before its deadline.
func awaitEnd(t *testing.T, conn net.Conn) {
	t.Helper()
	if _, err := io.Copy(io.Discard, conn); err != nil && !errors.Is(err, syscall.ECONNRESET) {
		t.Fatalf("the other end has not closed the connection: %v", err)
	}
}

// The peer's path port accepts the connection, but does not reply.
func TestDialRestartsAfterSwitch(t *testing.T) {
	d := drive(t, 2)
	role := config(t, 2).Address.Plus(30)
	serve(t, listenAt(t, role))
	hanging := listenAt(t, address.HostPort{Host: loopback(12).String(), Port: 5555 + portOffset})
	defer hanging.Close()
	var conn net.Conn
	dialed := make(chan error)
	go func() {
		var err error
		conn, err = hosts.Dial(d.Context(t.Context()), new(net.Dialer), role.String())
		dialed <- err
	}()
	attempt := accept(t, hanging)
	d.run(time.Second, "m")
	must(t, <-dialed)
	defer conn.Close()
	if got := ipOf(conn.RemoteAddr()); got != loopback(2) {
		t.Errorf("the connection leads to %v", got)
	}
	awaitEnd(t, attempt)
}

func TestRefusedConnectionIsClosed(t *testing.T) {
	withoutFinalizers(t)
	l := listenAt(t, config(t, 2).Address)
	defer l.Close()
	dialed := make(chan error)
	go func() {
		_, err := dialPathPort(context.Background(), new(net.Dialer), l.Addr().String(), 5585)
		dialed <- err
	}()
	conn := accept(t, l)
	_, err := conn.Write([]byte{refused})
	must(t, err)
	if err := <-dialed; !errors.Is(err, errNotServed) {
		t.Errorf("the error is %v", err)
	}
	awaitEnd(t, conn)
}

// Only acknowledged data shows that the node is connected to the main network.
func TestUnacknowledgedDataIsNoDelivery(t *testing.T) {
	tier.Full(t)
	l := listenAt(t, config(t, 2).Address)
	defer l.Close()
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: loopback(1).AsSlice()}}
	conn, err := dialer.Dial("tcp", l.Addr().String())
	must(t, err)
	defer conn.Close()
	peer := accept(t, l).(*net.TCPConn)
	ls := links{all: []*link{{conn: conn.(*net.TCPConn)}}}
	delivered := func() bool { return !ls.lastDelivery(time.Now()).IsZero() }

	_, err = conn.Write([]byte{1})
	must(t, err)
	polltest.AwaitWithin(t, time.Minute, "the delivery", delivered)
	ls.all[0].via = netip.AddrPortFrom(loopback(12), 5570)
	if delivered() {
		t.Error("a delivery on the storage network counts")
	}
	ls.all[0].via = netip.AddrPort{}

	dropAll := unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}
	err = withSocket(peer, func(fd int) error {
		return unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: 1, Filter: &dropAll})
	})
	if errors.Is(err, unix.EPERM) {
		testneed.Missing(t, "CAP_NET_ADMIN")
	}
	must(t, err)

	_, err = conn.Write([]byte{2})
	must(t, errors.Join(err, conn.(*net.TCPConn).SetLinger(0)))
	if delivered() {
		t.Error("a dropped segment counts")
	}
}
