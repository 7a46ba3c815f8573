package main

import (
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/node/enroll"
	"github.com/localsnap/localsnap/fsm"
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
