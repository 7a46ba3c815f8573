package nemesis

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// A cabling is the kind of a fleet's storage network.
type cabling int

const (
	switched  cabling = iota // three nodes on a second bridge
	meshed                   // three nodes, with a cable between each two
	witnessed                // two nodes with a cable, and a witness on the LAN
)

// pathLimit is the promised bound of the pause when a path fails.
const pathLimit = 5 * time.Second

// A cabledFleet is a cluster with TLS, a LAN and a storage network. A client machine has only the LAN.
type cabledFleet struct {
	watchedFleet
	data    []*process // the nodes with drives
	client  *process
	cards   map[*process][]card // on the storage network
	writers map[*process]*writer
}

// A card is a network interface of a node.
type card struct {
	*host
	device, address string
	port            string // its end at a bridge; empty for a direct cable
	bridge          string
}

func (s *cabledFleet) lan(n *process) card {
	return card{n.host, "eth0", n.address, n.port, s.bridge()}
}

// inside runs ip in the card's namespace.
func (c card) inside(args ...string) error { return ip(append([]string{"-n", c.name}, args...)...) }

// sent returns the number of bytes that the card has sent.
func (c card) sent(t testing.TB) uint64 {
	t.Helper()
	out, err := run(t.Context(), "", "ip", "-n", c.name, "-j", "-s", "link", "show", c.device)
	var links []struct {
		Stats64 struct{ Tx struct{ Bytes uint64 } }
	}
	if err := errors.Join(err, json.Unmarshal([]byte(out), &links)); err != nil || len(links) != 1 {
		t.Fatalf("ip printed %q: %v", out, err)
	}
	return links[0].Stats64.Tx.Bytes
}

// A cardFault breaks a card, or what is behind it.
type cardFault struct {
	name       string
	fail, heal func(card) error
}

func healFilter(c card) error { return c.heal() }

var (
	// Like a network manager, pulled removes the address with the link.
	pulled = cardFault{"is pulled",
		func(c card) error {
			return errors.Join(c.inside("link", "set", c.device, "down"), c.inside("addr", "flush", "dev", c.device))
		},
		func(c card) error {
			return errors.Join(c.inside("addr", "add", c.address+"/24", "dev", c.device), c.inside("link", "set", c.device, "up"))
		}}
	blackholed = cardFault{"drops all packets",
		func(c card) error { return ip("link", "set", c.port, "nomaster") },
		func(c card) error { return ip("link", "set", c.port, "master", c.bridge) }}
	deaf      = cardFault{"receives nothing", func(c card) error { return c.filter("iifname "+c.device+" drop", "accept") }, healFilter}
	mute      = cardFault{"sends nothing", func(c card) error { return c.filter("accept", "oifname "+c.device+" drop") }, healFilter}
	smallOnly = cardFault{"drops large packets", func(c card) error { return c.filter("iifname "+c.device+" meta length > 1000 drop", "accept") }, healFilter}
)

// startCabled runs a fleet whose nodes have no storage addresses yet.
func startCabled(t *testing.T, kind cabling) *cabledFleet {
	if !*long && !*scale {
		t.Parallel()
	}
	f := &fleet{network: newNetwork(t), dir: t.TempDir(), program: os.Getenv(binaryVariable)}
	s := &cabledFleet{watchedFleet: watchedFleet{f, make(chan string, 100)}, cards: make(map[*process][]card), writers: make(map[*process]*writer)}
	for i := range 3 {
		f.servers = append(f.servers, f.newProcess(fmt.Sprint("m", i+1)))
	}
	s.data, s.client = f.servers, f.newProcess("client")
	if kind == witnessed {
		s.data = f.servers[:2]
	}
	f.gateways = append(slices.Clone(s.data), s.client)
	s.plug(kind)
	ca := filepath.Join(f.dir, "ca")
	s.command("cert ca --out %s", ca)
	for _, n := range append(slices.Clone(f.servers), s.client) {
		roles := "server"
		switch {
		case n == s.client:
			roles = "gateway"
		case slices.Contains(s.data, n):
			roles = "server,chunkserver,gateway"
			must(t, integration.BeginSmall(filepath.Join(n.dir, "chunkserver")))
		}
		s.command("cert node %s --ca %s --role %s --host %s --out %s.tls", n.name, ca, roles, n.address, n.dir)
		n.args = strings.Fields(fmt.Sprintf("node --role %[6]s --id %[1]s --host %[1]s --data %[2]s --tls %[2]s.tls --address %s --servers %s --bootstrap=%t --nbd-socket %[2]s/nbd.sock",
			n.name, n.dir, n.address, f.addresses(), n == f.servers[0], roles))
		n.start()
	}
	// The admin sockets work whichever network is down.
	f.api, f.access = client.New("localhost"), "--socket="+adminSocket(f.servers[0])
	f.api.HTTP.Transport = &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (conn net.Conn, err error) {
		for _, n := range f.servers {
			if conn, err = new(net.Dialer).DialContext(ctx, "unix", adminSocket(n)); err == nil {
				break
			}
		}
		return conn, err
	}}
	s.await("three voters", func() bool {
		reply, err := f.api.ListServers(t.Context(), client.ListServersRequest{})
		joining := func(s client.Server) bool { return s.Role == client.ServerJoining }
		return err == nil && len(reply.Servers) == 3 && !slices.ContainsFunc(reply.Servers, joining)
	})
	if kind == witnessed {
		s.command("pool set default --replicas 2 --wait %s", f.access)
	}
	s.command("copyset list --wait --timeout 1m %s", f.access)
	return s
}

func adminSocket(server *process) string { return filepath.Join(server.dir, "server", "admin.sock") }

func (s *cabledFleet) await(what string, done func() bool) {
	s.t.Helper()
	polltest.AwaitWithin(s.t, 2*patient, what, func() bool {
		time.Sleep(50 * time.Millisecond) // most conditions query the leader
		return done()
	})
}

// plug creates the storage network.
func (s *cabledFleet) plug(kind cabling) {
	if kind == switched {
		second := newNetwork(s.t)
		for i, n := range s.data {
			c := card{n.host, "eth1", second.address(i + 1), fmt.Sprintf("port%d-%d", second.number, i), second.bridge()}
			must(s.t, ip("link", "add", c.port, "type", "veth", "peer", "name", c.device, "netns", n.name))
			must(s.t, errors.Join(ip("link", "set", c.port, "master", c.bridge, "up"), pulled.heal(c)))
			s.cards[n] = []card{c}
		}
		return
	}
	for i, a := range s.data {
		for j, b := range s.data[:i] {
			near := card{host: a.host, device: fmt.Sprint("to", j+1), address: fmt.Sprintf("10.98.%d%d.%d", j+1, i+1, i+1)}
			far := card{host: b.host, device: fmt.Sprint("to", i+1), address: fmt.Sprintf("10.98.%d%d.%d", j+1, i+1, j+1)}
			must(s.t, near.inside("link", "add", near.device, "type", "veth", "peer", "name", far.device, "netns", b.name))
			must(s.t, errors.Join(pulled.heal(near), pulled.heal(far)))
			s.cards[a], s.cards[b] = append(s.cards[a], near), append(s.cards[b], far)
		}
	}
}

// setAddresses gives each node its storage addresses, and returns the output of the last command.
func (s *cabledFleet) setAddresses() (out string) {
	s.t.Helper()
	for _, n := range s.data {
		var all []string
		for _, c := range s.cards[n] {
			all = append(all, c.address)
		}
		out = s.command("node set --data-dir %s --storage-address %s", n.dir, strings.Join(all, ","))
	}
	s.awaitPreferred()
	return out
}

// forgetFaults drops the storage addresses and sets them again. That saves the minute for which a path must be stable.
func (s *cabledFleet) forgetFaults() {
	s.t.Helper()
	for _, n := range s.data {
		s.command("node set --data-dir %s --storage-address none", n.dir)
	}
	s.setAddresses()
}

// node returns the leader's view of a node, or the zero value.
func (s *cabledFleet) node(n *process) client.Node {
	reply, _ := s.api.ListNodes(s.t.Context(), client.ListNodesRequest{}) // the callers poll
	if i := slices.IndexFunc(reply.Nodes, func(listed client.Node) bool { return listed.Name == n.name }); i >= 0 {
		return reply.Nodes[i]
	}
	return client.Node{}
}

// awaitPreferred waits until each pair has both paths, and uses each for what it is meant for.
func (s *cabledFleet) awaitPreferred() {
	s.t.Helper()
	s.await("the preferred paths", func() bool {
		return !slices.ContainsFunc(s.data, func(n *process) bool {
			paths := s.node(n).Paths
			wrong := func(p client.Path) bool {
				return p.State != client.PathUp || p.Data != p.Storage || p.Control == p.Storage
			}
			return len(paths) != 2*(len(s.data)-1) || slices.ContainsFunc(paths, wrong)
		})
	})
}

// lead makes a server the leader.
func (s *cabledFleet) lead(n *process) {
	s.t.Helper()
	s.await(n.name+" to lead", func() bool {
		return s.api.TransferLeadership(s.t.Context(), client.TransferLeadershipRequest{ID: n.name}) == nil
	})
	s.whole(patient)
	s.await("all nodes to report", func() bool {
		return !slices.ContainsFunc(s.data, func(n *process) bool { return len(s.node(n).Paths) == 0 })
	})
}

// write starts a verifying writer on each of the machines.
func (s *cabledFleet) write(machines ...*process) {
	for _, n := range machines {
		s.createVolume("/" + n.name)
		w := startWriter(s.t, s.open(n, "/"+n.name), newLedger(), 4)
		s.t.Cleanup(w.stop)
		s.t.Cleanup(w.disk.close)
		s.writers[n] = w
		w.thrifty.Store(true)
	}
	s.goOn()
}

func (s *cabledFleet) goOn() {
	s.t.Helper()
	for _, w := range s.writers {
		w.goOnFor(256)
	}
}

// logged counts a text in the logs of the metadata servers' nodes.
func (s *cabledFleet) logged(text string) (n int) {
	for _, p := range s.servers {
		log, err := os.ReadFile(p.log)
		must(s.t, err)
		n += strings.Count(string(log), text)
	}
	return n
}

// pauses runs a fault, and checks the longest pause of each writer. With -long, no replica may leave its copyset.
func (s *cabledFleet) pauses(what string, fault func()) {
	s.t.Helper()
	left := s.logged("is out")
	for _, w := range s.writers {
		w.reset()
	}
	fault()
	s.goOn()
	for n, w := range s.writers {
		checkStall(s.t, what+", writer on "+n.name, w.longest(), pathLimit)
	}
	if *long && s.logged("is out") > left {
		s.t.Errorf("%s: a replica has left its copyset", what)
	}
	if s.t.Failed() {
		s.t.FailNow()
	}
}

// survives breaks cards under load, calls during, and repairs them.
func (s *cabledFleet) survives(what string, fault cardFault, during func(), cards ...card) {
	s.t.Helper()
	s.pauses(what+" "+fault.name, func() {
		switches := s.logged("a network path has failed")
		for _, c := range cards {
			must(s.t, fault.fail(c))
		}
		s.await("a switch", func() bool { return s.logged("a network path has failed") > switches })
		s.goOn()
		during()
		for _, c := range cards {
			must(s.t, fault.heal(c))
		}
	})
}

// carries requires that the large writes of a node cross the given cards, and that little else crosses the others.
func (s *cabledFleet) carries(n *process, used, spared []card) {
	s.t.Helper()
	const size = 16 << 20
	total := func(cards []card) (sum uint64) {
		for _, c := range cards {
			sum += c.sent(s.t)
		}
		return sum
	}
	d := s.open(n, "/large")
	defer d.close()
	onUsed, onSpared := total(used), total(spared)
	for off := uint64(0); off < size; off += 1 << 20 {
		must(s.t, d.writeAt(slices.Repeat([]byte{1}, 1<<20), off))
	}
	onUsed, onSpared = total(used)-onUsed, total(spared)-onSpared
	if onUsed < size || onSpared > onUsed/4 {
		s.t.Fatalf("%d bytes took the expected cards, and %d the others", onUsed, onSpared)
	}
}

func (s *cabledFleet) lanCards() (cards []card) {
	for _, n := range s.data {
		cards = append(cards, s.lan(n))
	}
	return cards
}

func (s *cabledFleet) storageCards() (cards []card) {
	for _, n := range s.data {
		cards = append(cards, s.cards[n]...)
	}
	return cards
}

// stopWriter ends the writer on a machine, and checks all that it has written.
func (s *cabledFleet) stopWriter(n *process) {
	s.writers[n].stop()
	s.writers[n].checkAll()
	delete(s.writers, n)
}

func (s *cabledFleet) end() {
	s.t.Helper()
	for n := range s.writers {
		s.stopWriter(n)
	}
	s.allRun()
	s.verify()
}
