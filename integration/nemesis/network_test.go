package nemesis

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/integration"
)

// A network is a bridge in the test process's namespace, with hosts in their own namespaces.
// The test process has address .254 and can reach every host.
type network struct {
	t      *testing.T
	number uint32 // makes names and addresses unique
	hosts  int
}

var networks atomic.Uint32 // number created so far

func (n *network) bridge() string { return fmt.Sprint("bridge", n.number) }

// address returns the IP address of a host.
func (n *network) address(host int) string { return fmt.Sprintf("10.99.%d.%d", n.number%256, host) }

// A host is a namespace on the network.
type host struct {
	name, address, port string // port is the bridge's end of the veth pair
}

// newNetwork creates a network that is removed when the test ends.
func newNetwork(t *testing.T) *network {
	t.Helper()
	needNamespaces(t)
	n := &network{t: t, number: networks.Add(1)}
	t.Cleanup(func() {
		if err := ip("link", "del", n.bridge()); err != nil {
			t.Error(err)
		}
	})
	for _, args := range [][]string{
		{"link", "add", n.bridge(), "type", "bridge"},
		{"addr", "add", n.address(254) + "/24", "dev", n.bridge()},
		{"link", "set", n.bridge(), "up"},
	} {
		must(t, ip(args...))
	}
	return n
}

// newHost adds a host. Its processes must exit before the test ends.
func (n *network) newHost(name string) *host {
	n.t.Helper()
	n.hosts++
	name = fmt.Sprintf("%s-%d", name, n.number)
	h := &host{name: name, address: n.address(n.hosts), port: fmt.Sprintf("port%d-%d", n.number, n.hosts)}
	must(n.t, ip("netns", "add", name))
	n.t.Cleanup(func() {
		// The kernel destroys namespaces asynchronously, so delete the veth to free its name now.
		if err := errors.Join(ip("link", "del", h.port), ip("netns", "del", name)); err != nil {
			n.t.Error(err)
		}
	})
	for _, args := range [][]string{
		{"link", "add", h.port, "type", "veth", "peer", "name", "eth0", "netns", name},
		{"link", "set", h.port, "master", n.bridge(), "up"},
		{"-n", name, "addr", "add", h.address + "/24", "dev", "eth0"},
		{"-n", name, "link", "set", "eth0", "up"},
		{"-n", name, "link", "set", "lo", "up"},
	} {
		must(n.t, ip(args...))
	}
	return h
}

// command returns a command that runs program on the host, with no wrapper process left.
func (h *host) command(program string, args ...string) (*exec.Cmd, error) {
	path, err := integration.LookPath("ip")
	if err != nil {
		return nil, err
	}
	return exec.Command(path, append([]string{"netns", "exec", h.name, program}, args...)...), nil
}

// filter replaces the host's nftables rules for traffic from and to other hosts.
func (h *host) filter(in, out string) error {
	return tool(fmt.Sprintf(`flush ruleset
table inet cut {
	chain in { type filter hook input priority 0; iif lo accept; %s; }
	chain out { type filter hook output priority 0; oif lo accept; %s; }
}`, in, out), "ip", "netns", "exec", h.name, "nft", "-f", "-")
}

// cut silently drops every packet from and to the host.
func (h *host) cut() error { return h.filter("drop", "drop") }

// cutFrom drops every packet between the host and others. The remaining links are unaffected.
func (h *host) cutFrom(others ...*host) error {
	return h.filter("ip saddr "+set(others)+" drop", "ip daddr "+set(others)+" drop")
}

// deafen drops packets from others to the host, in that direction only.
func (h *host) deafen(others ...*host) error {
	return h.filter("ip saddr "+set(others)+" drop", "accept")
}

// mute drops packets from the host to others, in that direction only.
func (h *host) mute(others ...*host) error {
	return h.filter("accept", "ip daddr "+set(others)+" drop")
}

// throttle drops the large packets from the host to another that exceed 2 MiB/s.
func (h *host) throttle(other *host) error {
	return h.filter("accept", "ip daddr "+other.address+" meta length > 1000 limit rate over 2 mbytes/second drop")
}

// set formats the hosts' addresses as an nftables set.
func set(hosts []*host) string {
	var addresses []string
	for _, h := range hosts {
		addresses = append(addresses, h.address)
	}
	return "{ " + strings.Join(addresses, ", ") + " }"
}

// heal undoes cut, cutFrom, deafen, mute and throttle.
func (h *host) heal() error {
	return ip("netns", "exec", h.name, "nft", "flush", "ruleset")
}

// received returns the total number of bytes sent to the host.
func (h *host) received(ctx context.Context) (uint64, error) {
	out, err := run(ctx, "", "ip", "-j", "-s", "link", "show", h.port)
	if err != nil {
		return 0, err
	}
	var links []struct {
		Stats struct {
			Sent struct {
				Bytes uint64 `json:"bytes"`
			} `json:"tx"` // transmitted by the bridge
		} `json:"stats64"`
	}
	if err := json.Unmarshal([]byte(out), &links); err != nil || len(links) != 1 {
		return 0, fmt.Errorf("ip printed %q: %w", out, err)
	}
	return links[0].Stats.Sent.Bytes, nil
}

// listen opens a listener in the host's namespace, owned by this process.
func (h *host) listen(address string) (net.Listener, error) {
	runtime.LockOSThread()
	ours, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		return nil, err
	}
	defer ours.Close()
	theirs, err := os.Open("/run/netns/" + h.name)
	if err != nil {
		return nil, err
	}
	defer theirs.Close()
	if err := unix.Setns(int(theirs.Fd()), unix.CLONE_NEWNET); err != nil {
		return nil, err
	}
	l, err := net.Listen("tcp", address)
	if err := unix.Setns(int(ours.Fd()), unix.CLONE_NEWNET); err != nil {
		panic(err) // other goroutines would run on this thread in the wrong namespace
	}
	runtime.UnlockOSThread()
	return l, err
}

// echo runs an echo server on a host until the test ends.
func echo(t *testing.T, h *host) (address string) {
	t.Helper()
	l, err := h.listen(h.address + ":0")
	must(t, err)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			conn.SetDeadline(time.Now().Add(toolLimit))
			io.Copy(conn, conn)
			conn.Close()
		}
	}()
	t.Cleanup(func() { l.Close(); <-done })
	return l.Addr().String()
}

// reaches reports whether h can connect to address.
func reaches(t *testing.T, h *host, address string) bool {
	t.Helper()
	where, port, err := net.SplitHostPort(address)
	must(t, err)
	cmd, err := h.command("timeout", "1", "bash", "-c", "exec 3<>/dev/tcp/"+where+"/"+port)
	must(t, err)
	return cmd.Run() == nil
}

func TestCut(t *testing.T) {
	n := newNetwork(t)
	a, b, c := n.newHost("a"), n.newHost("b"), n.newHost("c")
	atA := echo(t, a)
	check := func(when string, fromB, fromC bool) {
		t.Helper()
		if got := reaches(t, b, atA); got != fromB {
			t.Errorf("%s: b reaches a: %t", when, got)
		}
		if got := reaches(t, c, atA); got != fromC {
			t.Errorf("%s: c reaches a: %t", when, got)
		}
	}
	check("before", true, true)
	must(t, a.cut())
	check("a is cut", false, false)
	must(t, a.heal())
	check("a is healed", true, true)
	must(t, b.cutFrom(a))
	check("b is cut from a", false, true)
	must(t, b.heal())
	check("b is healed", true, true)
}

func TestReceived(t *testing.T) {
	n := newNetwork(t)
	h := n.newHost("h")
	address := echo(t, h)
	before, err := h.received(t.Context())
	must(t, err)
	conn, err := net.Dial("tcp", address)
	must(t, err)
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(toolLimit))
	p := make([]byte, 100<<10)
	_, err = conn.Write(p)
	must(t, err)
	_, err = io.ReadFull(conn, p)
	must(t, err)
	after, err := h.received(t.Context())
	must(t, err)
	if got := after - before; got < 100<<10 || got > 200<<10 {
		t.Errorf("%d bytes were received", got)
	}
}
