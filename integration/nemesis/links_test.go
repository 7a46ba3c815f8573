package nemesis

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// A watchedFleet is three nodes with TLS and jumbo frames, whose webhook the test receives.
type watchedFleet struct {
	*fleet
	messages chan string
}

// newWatchedFleet returns a fleet whose nodes do not run yet.
func newWatchedFleet(t *testing.T) watchedFleet {
	f := watchedFleet{&fleet{network: newNetwork(t), dir: t.TempDir(), program: os.Getenv(binaryVariable)}, make(chan string, 100)}
	for i := range 3 {
		f.servers = append(f.servers, f.newProcess(fmt.Sprint("m", i+1)))
	}
	return f
}

// start runs the nodes, and calls prepare for each before its first start.
func (f watchedFleet) start(prepare func(*process)) {
	t := f.t
	ca, admin := filepath.Join(f.dir, "ca"), filepath.Join(f.dir, "admin")
	f.command("cert ca --out %s", ca)
	f.command("cert user root --admin --ca %s --out %s", ca, admin)
	for i, n := range f.servers {
		must(t, ip("link", "set", n.port, "mtu", "9000"))
		must(t, ip("-n", n.name, "link", "set", "eth0", "mtu", "9000", "gso_max_segs", "1")) // a bundle of packets would pass any MTU
		f.command("cert node %s --ca %s --role server,chunkserver,gateway --host %s --out %s.tls", n.name, ca, n.address, n.dir)
		n.args = strings.Fields(fmt.Sprintf("node --role server,chunkserver --id %[1]s --host %[1]s --data %[2]s --tls %[2]s.tls --address %s --servers %s --bootstrap=%t",
			n.name, n.dir, n.address, f.addresses(), i == 0))
		prepare(n)
		must(t, integration.BeginSmall(filepath.Join(n.dir, "chunkserver")))
		n.start()
	}
	access := f.asAdmin()
	f.command("copyset list --wait %s", access)
	f.watch(access)
	polltest.AwaitWithin(t, patient, "the probes of all six links", func() bool {
		time.Sleep(time.Second) // each query starts a process
		return strings.Count(f.command("chunkserver list --json %s", access), "Settled") == 6
	})
}

// asAdmin returns the flags with which a command reaches the cluster as its administrator.
func (f watchedFleet) asAdmin() string {
	return fmt.Sprintf("--tls %s --timeout 1m --servers %s", filepath.Join(f.dir, "admin"), f.addresses())
}

// watch makes the test the cluster's webhook.
func (f watchedFleet) watch(access string) {
	t := f.t
	l, err := net.Listen("tcp", f.address(254)+":0")
	must(t, err)
	hook := &http.Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var message struct{ Text string }
		if json.NewDecoder(r.Body).Decode(&message) == nil {
			f.messages <- message.Text
		}
	})}
	go hook.Serve(l)
	t.Cleanup(func() { hook.Close() })
	f.command("notify set http://%s %s", l.Addr(), access)
	f.expect("test")
}

func (f watchedFleet) command(format string, args ...any) string {
	f.t.Helper()
	out, err := run(f.t.Context(), "", f.program, strings.Fields(fmt.Sprintf(format, args...))...)
	must(f.t, err)
	return out
}

// expect requires that the next message arrives within the promised minute, and reports only one event. title is a
// regular expression.
func (f watchedFleet) expect(title string) {
	f.t.Helper()
	began := time.Now()
	select {
	case text := <-f.messages:
		f.t.Logf("after %v: %s", time.Since(began).Round(time.Second), text)
		events := strings.Count(text, " UTC ")
		if !regexp.MustCompile(title).MatchString(text) || events > 1 {
			f.t.Fatalf("want only %q", title)
		}
	case <-time.After(time.Minute):
		f.t.Fatalf("no message says %q", title)
	}
}

// shape limits both directions of the host's link.
func (h *host) shape(rate string) error {
	return card{host: h, device: "eth0", port: h.port}.shape(rate, "32k")
}

// shape limits both directions of the card's link.
func (c card) shape(rate, burst string) error {
	limit := "root tbf rate " + rate + " burst " + burst + " latency 20ms"
	if err := tool("", "tc", strings.Fields("qdisc replace dev "+c.port+" "+limit)...); err != nil {
		return err
	}
	return tool("", "tc", strings.Fields("-n "+c.name+" qdisc replace dev "+c.device+" "+limit)...)
}

// Each fault of the network sends one message that names it, and one when it ends.
func TestLinkFaults(t *testing.T) {
	needLong(t)
	const recovered = "the network of node %s works again"
	type change func(n, first *process) error
	heal := func(n, _ *process) error { return n.heal() }
	for _, tt := range []struct {
		name, begins, ends string
		plant, repair      change
	}{
		{"mtu", "the network of node %s drops large packets", recovered,
			func(n, _ *process) error {
				n.kill() // its next process cannot even complete a TLS handshake
				defer n.start()
				return ip("link", "set", n.port, "mtu", "1500")
			},
			func(n, _ *process) error { return ip("link", "set", n.port, "mtu", "9000") }},
		{"slow", "the network of node %s is slow", recovered,
			func(n, _ *process) error { return n.shape("100mbit") },
			func(n, _ *process) error { return n.shape("10gbit") }},
		{"loss", "the network of node %s loses packets", recovered,
			func(n, _ *process) error { return n.filter("numgen random mod 100 < 2 drop", "accept") }, heal},
		{"one way", "the network of node %s is partly cut", recovered,
			func(n, first *process) error { return n.deafen(first.host) }, heal},
		{"dead", `node %s \([0-9.]+\) is down`, "node %s is back",
			func(n, _ *process) error {
				defer n.kill()
				return n.cut()
			},
			func(n, _ *process) error {
				defer n.start()
				return n.heal()
			}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			f := newWatchedFleet(t)
			f.start(func(*process) {})
			first, n := f.servers[0], f.servers[2]
			must(t, tt.plant(n, first))
			f.expect(fmt.Sprintf(tt.begins, n.name))
			must(t, tt.repair(n, first))
			f.expect(fmt.Sprintf(tt.ends, n.name))
		})
	}
}
