package netpath

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/internal/hosts"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// loopback returns an address that no other process's tests use.
func loopback(n int) netip.Addr {
	return netip.AddrFrom4([4]byte{127, byte(128 + os.Getpid()>>8&63), byte(os.Getpid()), byte(n)})
}

func config(t *testing.T, n int, flag ...netip.Addr) Config {
	return Config{Dir: t.TempDir(), Address: address.HostPort{Host: loopback(n).String(), Port: 5555}, Flag: flag, Log: slog.New(slog.DiscardHandler)}
}

func start(t *testing.T, cfg Config) *Table {
	table := Open(cfg)
	table.Start()
	t.Cleanup(table.Close)
	return table
}

func introduce(tables ...*Table) {
	var all []inventory.Peer
	for _, t := range tables {
		p := inventory.Peer{Name: t.cfg.Address.Host, Address: t.cfg.Address.String()}
		if report := t.Report(); report != nil {
			p.Storage = report.Storage
		}
		all = append(all, p)
	}
	for _, t := range tables {
		t.Learn(all)
	}
}

// serve runs a role that replies with the address at which it was reached, and keeps the connection open.
func serve(t *testing.T, l net.Listener) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			defer conn.Close()
			fmt.Fprintf(conn, "%-15s", ipOf(conn.LocalAddr()))
		}
	}()
	t.Cleanup(func() { l.Close(); <-done })
}

func listenAt(t *testing.T, at address.HostPort) net.Listener {
	l, err := net.Listen("tcp", at.String())
	must(t, err)
	return l
}

// dial connects to a role, and requires that the connection arrives at an address.
func dial(t *testing.T, from *Table, to address.HostPort, want netip.Addr) net.Conn {
	t.Helper()
	conn, err := hosts.Dial(from.Context(t.Context()), new(net.Dialer), to.String())
	must(t, err)
	t.Cleanup(func() { conn.Close() })
	conn.SetDeadline(time.Now().Add(time.Minute))
	got := make([]byte, 15)
	_, err = io.ReadFull(conn, got)
	must(t, err)
	if strings.TrimSpace(string(got)) != want.String() {
		t.Fatalf("the connection to %v has arrived at %s, want %v", to, got, want)
	}
	return conn
}

func awaitReset(t *testing.T, conn net.Conn) {
	t.Helper()
	if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
		t.Fatalf("the connection on the old path was not closed: %v", err)
	}
}

func awaitPaths(t *testing.T, table *Table, want string) {
	t.Helper()
	polltest.AwaitWithin(t, time.Minute, "the paths to be "+want, func() bool {
		var states []string
		for _, p := range table.Report().Paths {
			states = append(states, p.State)
		}
		return strings.Join(states, " ") == want
	})
}

func TestConnectionsFollowPaths(t *testing.T) {
	a, b := start(t, config(t, 1)), start(t, config(t, 2))
	drive, raft, separate := b.cfg.Address.Plus(30), b.cfg.Address.Plus(10), b.cfg.Address.Plus(31)
	serve(t, b.Extend(listenAt(t, drive)))
	serve(t, b.Extend(listenAt(t, raft)))
	serve(t, listenAt(t, separate))
	early := dial(t, a, drive, loopback(2))
	must(t, errors.Join(a.Set([]netip.Addr{loopback(11)}), b.Set([]netip.Addr{loopback(12)})))
	introduce(a, b)
	awaitReset(t, early)
	awaitPaths(t, a, "up up")
	onStorage := dial(t, a, drive, loopback(12))
	dial(t, a, raft, loopback(2))
	dial(t, a, separate, loopback(2))
	polltest.AwaitWithin(t, time.Minute, "b to see the probes", func() bool {
		s := b.status()
		return s.Announced && s.Peers[0].Main && slices.Equal(s.Peers[0].Storage, b.Report().Storage)
	})
	if pause := a.ResyncPause(drive.String(), 1<<30, 0); pause != 0 {
		t.Errorf("a resync on the storage network pauses for %v", pause)
	}

	must(t, b.Set(nil))
	introduce(a, b)
	awaitReset(t, onStorage)
	dial(t, a, drive, loopback(2))
}

// A node remembers its peers, also those that a new leader has not heard from, and which paths have worked.
func TestRestart(t *testing.T) {
	first, second := config(t, 1, loopback(11)), config(t, 2, loopback(12))
	a, b := start(t, first), start(t, second)
	introduce(a, b)
	awaitPaths(t, a, "up up")
	a.Learn([]inventory.Peer{{Name: "b", Address: second.Address.String(), Unheard: true}})
	polltest.AwaitWithin(t, time.Minute, "the peers to be saved", func() bool {
		saved := a.loadPeers()
		return len(saved.Nodes) == 1 && len(saved.Reached) == 1
	})
	a.Close()
	must(t, b.Set([]netip.Addr{loopback(13)}))
	a = start(t, first)
	awaitPaths(t, a, "up failed")
	drive := second.Address.Plus(30).String()
	sent, received := a.ResyncPause(drive, 1<<30, 0), a.ResyncPause(drive, 0, 1<<30)
	if again := a.ResyncPause(drive, 1<<30, 0); sent == 0 || received > sent || again < sent*3/2 {
		t.Errorf("resyncs on the fallback pause for %v, %v and %v", sent, received, again)
	}
}

// Another machine has the peer's storage address, as happens with private networks.
func TestForeignMachineIsNoPath(t *testing.T) {
	a, b := start(t, config(t, 1, loopback(11))), start(t, config(t, 2, loopback(12)))
	start(t, config(t, 3, loopback(13)))
	a.Learn([]inventory.Peer{{Name: "b", Address: b.cfg.Address.String(), Storage: []netip.Addr{loopback(13)}}})
	polltest.AwaitWithin(t, time.Minute, "the probes to fail", func() bool {
		a.mu.Lock()
		defer a.mu.Unlock()
		return a.others()[0].paths[1].failed()
	})
	awaitPaths(t, a, "up")
}

func TestRefusalAtStorageAddressProvesNothing(t *testing.T) {
	if _, err := dialPathPort(t.Context(), new(net.Dialer), loopback(9).String()+":5570", 5585); err == nil || errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("the error is %v", err)
	}
}

func TestLaterChangeWins(t *testing.T) {
	cfg := config(t, 1, loopback(11))
	restart := func(want netip.Addr, flag ...netip.Addr) *Table {
		t.Helper()
		cfg.Flag = flag
		table := start(t, cfg)
		if !slices.Equal(table.own, []netip.Addr{want}) {
			t.Fatalf("the node has %v, want %v", table.own, want)
		}
		return table
	}
	table := restart(loopback(11), loopback(11))
	must(t, table.Set([]netip.Addr{loopback(12)}))
	table.Close()
	restart(loopback(12), loopback(11)).Close()
	restart(loopback(13), loopback(13)).Close()
	restart(loopback(11), loopback(11)).Close()

	file := filepath.Join(cfg.Dir, ownFile)
	must(t, os.WriteFile(file, []byte("{"), 0o600))
	restart(loopback(14), loopback(14))
	if text, _ := os.ReadFile(file); string(text) != "{" {
		t.Error("an unreadable file was replaced")
	}
}

func TestSetRefuses(t *testing.T) {
	table := start(t, config(t, 1, loopback(11)))
	taken := listenAt(t, table.portAt(loopback(13)))
	defer taken.Close()
	for want, storage := range map[string][]netip.Addr{
		"at most 4":    {loopback(2), loopback(3), loopback(4), loopback(5), loopback(6)},
		"twice":        {loopback(12), loopback(12)},
		"main address": {loopback(1)},
		"wildcard":     {netip.IPv4Unspecified()},
		"without TLS":  {netip.MustParseAddr("192.0.2.1")},
		"in use":       {loopback(12), loopback(13)},
	} {
		if err := table.Set(storage); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v: got %v, want %q", storage, err, want)
		}
	}
	if err := CheckPresent([]netip.Addr{netip.MustParseAddr("192.0.2.201")}); err == nil {
		t.Error("the machine seems to have any address")
	}
	listenAt(t, table.portAt(loopback(12))).Close()
	if got := table.Report().Storage; !slices.Equal(got, table.cfg.Flag) {
		t.Errorf("the addresses have become %v", got)
	}
}

func TestClosedConnectionsAreForgotten(t *testing.T) {
	a := start(t, config(t, 1))
	serve(t, listenAt(t, a.cfg.Address))
	for range 200 {
		dial(t, a, a.cfg.Address, loopback(1)).Close()
	}
	if n := len(a.links.all); n > 20 {
		t.Errorf("%d links remain", n)
	}
}

func TestSpeedOfBridge(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"speed": "10000\n", "lower_tap0/speed": "10\n", "lower_bond0/speed": "3500\n",
		"lower_bond0/lower_eth0/speed": "2500\n", "lower_bond0/lower_eth0/device": "",
		"lower_bond0/lower_eth1/speed": "1000\n", "lower_bond0/lower_eth1/device": "",
		"lower_eth2/speed": "-1\n", "lower_eth2/device": "",
		"lower_eth3/speed": "25000\n", "lower_eth3/device": "",
	} {
		must(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o700))
		must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	if got := speedOf(dir); got != 1000 {
		t.Errorf("the speed is %d", got)
	}
}
