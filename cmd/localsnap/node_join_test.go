package main

import (
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cmd/internal/node/enroll"
	"github.com/localsnap/localsnap/cmd/internal/setup"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// A join that cannot work on this machine fails before it creates a file or contacts the cluster.
func TestJoinChecksTheMachineFirst(t *testing.T) {
	t.Parallel()
	busy, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer busy.Close()
	for _, c := range []struct{ address, stored, want string }{
		{"fe80::1", "", "cannot listen on fe80::1"},           // no machine can bind it without a zone
		{"LOCALHOST", "", "resolves to the loopback address"}, // like a machine's name in Debian's /etc/hosts
		{"127.0.0.1", fmt.Sprint("--port=", busy.Addr().(*net.TCPAddr).Port), "is in use"},
		{"127.0.0.1", "--storage-address=192.0.2.201", "does not have the storage address"},
		{"127.0.0.1", "--disk=/a", "requires the role chunkserver"},
	} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, "node.conf"), []byte("LOCALSNAP_ARGS="+c.stored), 0o600); err != nil {
			t.Fatal(err)
		}
		profile := fsm.Profile{Name: "m2", Roles: []string{"server"}, Addresses: []string{c.address}}
		token := enroll.Token{Secret: "secret", Fingerprint: "f", Servers: []string{"127.0.0.1:1"}, Profile: &profile}
		var stderr strings.Builder
		code := execute(t.Context(), []string{"node", "join", "--token", token.String(), "--timeout=1s", "--config-dir", dir, "--data-dir", dir}, io.Discard, &stderr)
		if files, _ := os.ReadDir(dir); code == 0 || !strings.Contains(stderr.String(), c.want) || len(files) != 1 {
			t.Errorf("%s %s: exit code %d, files %v, %q; want %q", c.address, c.stored, code, files, &stderr, c.want)
		}
	}
}

// Each command that enrolls a node gives it its storage addresses, and node set changes them.
func TestEnrollWithStorageAddresses(t *testing.T) {
	t.Parallel()
	ip := func(n int) string { return fmt.Sprintf("127.%d.%d.%d", 192+os.Getpid()>>8&31, os.Getpid()&255, n) }
	command := func(format string, args ...any) string {
		t.Helper()
		var out strings.Builder
		if execute(t.Context(), strings.Fields(fmt.Sprintf(format, args...)), &out, &out) != 0 {
			t.Fatal(&out)
		}
		return out.String()
	}
	start := func(dir string) {
		n, err := parseServe(dir, setup.Dirs{ConfigDir: dir}.NodeConfig().Flags())
		if err != nil {
			t.Fatal(err)
		}
		node, ready, done := n.role(), make(chan struct{}), make(chan error, 1)
		node.Ready = func() { close(ready) }
		if node.Identity, err = n.identity(identity.Server, n.Address, slog.New(slog.DiscardHandler)); err != nil {
			t.Fatal(err)
		}
		go func() { done <- node.Run(t.Context()) }()
		select {
		case <-ready:
			t.Cleanup(func() { <-done })
		case err := <-done:
			t.Fatal(err)
		}
	}
	first, second := t.TempDir(), t.TempDir()
	socket := filepath.Join(first, "server", role.AdminSocket)
	command("node init m1 --role server --address %s --storage-address %s --new-ca %s --no-start --config-dir %[4]s --data-dir %[4]s", ip(1), ip(11), t.TempDir()+"/ca", first)
	start(first)
	token := command("node token m2 --role server --address %s --storage-address %s --socket %s", ip(2), ip(12), socket)
	command("node join --token %s --no-start --config-dir %[2]s --data-dir %[2]s", token, second)
	start(second)
	polltest.AwaitWithin(t, time.Minute, "both nodes to use the storage network", func() bool {
		return strings.Count(command("node list --socket %s", socket), "data: storage; control: main") == 2
	})
	if out := command("node set --storage-address %s --data-dir %s", ip(13), second); !strings.Contains(out, "m1 reaches "+ip(13)) {
		t.Errorf("node set has printed %q", out)
	}
}

func TestRevokingCostsQuorum(t *testing.T) {
	t.Parallel()
	// Each letter is a server, and the first is revoked: v votes, d is down, j is joining, r is revoked.
	for states, want := range map[string]bool{"v": true, "vv": true, "vvj": true, "vvd": true, "vvr": true, "vvv": false, "dvv": false, "jv": false} {
		var machines []client.Machine
		var servers []client.Server
		for i, state := range states {
			m := client.Machine{Name: fmt.Sprint(i), State: client.MachineEnrolled}
			s := client.Server{ID: m.Name, Role: client.ServerVoter, Connected: state != 'd'}
			switch state {
			case 'j':
				s.Role = client.ServerJoining
			case 'r':
				m.State = client.MachineRevoked
			}
			machines, servers = append(machines, m), append(servers, s)
		}
		if got := revokingCostsQuorum("0", machines, servers); got != want {
			t.Errorf("%s: %t, want %t", states, got, want)
		}
	}
}
