package netpath

import (
	"bytes"
	"encoding/json"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
)

// withoutFinalizers stops the garbage collector, which would close a leaked connection.
func withoutFinalizers(t *testing.T) {
	before := debug.SetGCPercent(-1)
	t.Cleanup(func() { debug.SetGCPercent(before) })
}

func connectToPathPort(t *testing.T, table *Table) net.Conn {
	t.Helper()
	conn, err := net.Dial("tcp", table.portAt(netip.Addr{}).String())
	must(t, err)
	t.Cleanup(func() { conn.Close() })
	must(t, conn.SetDeadline(time.Now().Add(time.Minute)))
	return conn
}

func TestPathPortClosesWhatItDoesNotServe(t *testing.T) {
	withoutFinalizers(t)
	table := start(t, config(t, 1, loopback(11)))
	hello, err := json.Marshal(greeting{To: "192.0.2.1:5555"})
	must(t, err)
	for name, sent := range map[string][]byte{
		"another protocol":         {protocol + 1, 0, probePort},
		"a port without a role":    {protocol, 0, 99},
		"a probe for another node": append([]byte{protocol, 0, probePort, 0, byte(len(hello))}, hello...),
		"a probe beyond the limit": {protocol, 0, probePort, 0xff, 0xff},
	} {
		t.Run(name, func(t *testing.T) {
			conn := connectToPathPort(t, table)
			_, err := conn.Write(sent)
			must(t, err)
			awaitEnd(t, conn)
		})
	}
}

func TestArrivalsAreBounded(t *testing.T) {
	withoutFinalizers(t)
	table := start(t, config(t, 1, loopback(11)))
	for range maxArriving {
		table.arriving <- struct{}{}
	}
	awaitEnd(t, connectToPathPort(t, table))
}

func TestInboxIsBounded(t *testing.T) {
	in := Open(config(t, 1)).newInbox(5585, nil)
	if got := in.Addr().(*net.TCPAddr).Port; got != 5585 {
		t.Errorf("the listener has the port %d", got)
	}
	conn, other := net.Pipe()
	for range maxArriving {
		if !in.offer(conn) {
			t.Fatal("the inbox is full too early")
		}
	}
	if in.offer(conn) {
		t.Error("a full inbox takes a connection")
	}
	must(t, other.SetDeadline(time.Now().Add(time.Minute)))
	must(t, in.Close())
	awaitEnd(t, other)
	if in.offer(conn) {
		t.Error("a closed inbox takes a connection")
	}
}

// A peer that closes each connection must not make the node spin.
func TestFailedProbesPause(t *testing.T) {
	peer := config(t, 2).Address
	l := listenAt(t, peer.Plus(portOffset))
	defer l.Close()
	a := start(t, config(t, 1, loopback(11)))
	a.Learn([]inventory.Peer{{Name: "b", Address: peer.String(), Storage: []netip.Addr{loopback(12)}}})
	first := accept(t, l)
	began := time.Now()
	first.Close()
	accept(t, l)
	if took := time.Since(began); took < unreachedPause {
		t.Errorf("the next attempt has followed after %v", took)
	}
}

func TestProbesWithTLS(t *testing.T) {
	ca := filepath.Join(t.TempDir(), "ca")
	must(t, identity.NewAuthority(ca, 48*time.Hour))
	secured := func(n int) *Table {
		cfg, dir := config(t, n, loopback(10+n)), t.TempDir()
		holder := identity.Holder{Name: "node", Roles: []identity.Role{identity.Chunkserver}}
		must(t, identity.Issue(ca, dir, holder, []string{cfg.Address.Host}, 24*time.Hour))
		var err error
		cfg.Identity, err = identity.Open(dir, cfg.Log)
		must(t, err)
		return start(t, cfg)
	}
	a, b := secured(1), secured(2)
	introduce(a, b)
	awaitPaths(t, a, "up up")
}

func TestCheckAccepts(t *testing.T) {
	lan, storage := address.HostPort{Host: "192.0.2.1", Port: 5555}, []netip.Addr{netip.MustParseAddr("10.0.1.1")}
	must(t, Check(lan, storage, false))
	must(t, Check(lan, storage, true))
	must(t, Check(config(t, 1).Address, storage, true))
	if Check(lan, []netip.Addr{loopback(11)}, true) == nil {
		t.Error("a node on the LAN may have a storage address that no other machine reaches")
	}
}

// A path that has worked counts as failed after a restart, unless the node has other addresses by then.
func TestReachedPathsDependOnOwnAddresses(t *testing.T) {
	before := drive(t, 2)
	record := before.peersRecord()
	for own, want := range map[netip.Addr]bool{loopback(11): true, loopback(21): false} {
		table := Open(config(t, 1, own))
		table.Close()
		table.restore(record)
		if got := table.others()[0].onFallback(); got != want {
			t.Errorf("with the address %v, the peer is on its fallback: %t", own, got)
		}
	}
}

func TestUnreadableAddressesAreLogged(t *testing.T) {
	var log bytes.Buffer
	cfg := config(t, 1)
	cfg.Log = slog.New(slog.NewTextHandler(&log, nil))
	Open(cfg)
	if log.Len() > 0 {
		t.Errorf("a new node logs %s", &log)
	}
	must(t, os.WriteFile(filepath.Join(cfg.Dir, ownFile), []byte("{"), 0o600))
	Open(cfg)
	if !strings.Contains(log.String(), "localsnap node set") {
		t.Errorf("the log is %q", &log)
	}
}
