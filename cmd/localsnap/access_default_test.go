package main

import (
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/login"
	"github.com/localsnap/localsnap/cmd/internal/setup"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

// A command must not reach the trial while that runs, and the login's cluster once it has stopped.
func TestTrialBesideLogin(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	trial, dev := serveAsTrial(t, healthOf("trial"))

	logIn := func(server string) {
		path, err := client.LoginPath()
		invitation := client.Invitation{Servers: []string{server}, Token: "secret"}
		if err := errors.Join(err, login.Save(invitation, path, func(login.Saved) error { return nil })); err != nil {
			t.Fatal(err)
		}
	}
	selected := func() string {
		return selectedBy(io.Discard, setup.Dirs{ConfigDir: t.TempDir(), DataDir: t.TempDir()}, dev)
	}

	if got := selected(); got != dev[0].String() {
		t.Errorf("without a login: %s", got)
	}
	logIn(dev[0].String())
	if got := selected(); got != dev[0].String() {
		t.Errorf("with a login to the trial: %s", got)
	}

	const production = "127.0.0.9:5555"
	logIn(production)
	if got := selected(); !strings.Contains(got, "LOCALSNAP_SERVERS="+dev[0].String()) || !strings.Contains(got, "your login at "+production) {
		t.Errorf("with both: %s; want a refusal that names them", got)
	}
	trial.Close()
	if got := selected(); got != production {
		t.Errorf("without the trial: %s", got)
	}

	silent := func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }
	for _, foreign := range []http.HandlerFunc{healthOf(""), silent} {
		_, dev = serveAsTrial(t, foreign)
		if got := selected(); got != production {
			t.Errorf("with another program at the trial's port: %s", got)
		}
	}
}

// Beside a trial, root's commands on a node refuse on a terminal. Those of timers and units go to the node's cluster.
func TestTrialOnNode(t *testing.T) {
	t.Parallel()
	here := setup.Dirs{ConfigDir: t.TempDir(), DataDir: t.TempDir()}
	if err := os.Mkdir(filepath.Dir(here.ServerSocket()), 0o700); err != nil {
		t.Fatal(err)
	}
	socket, err := net.Listen("unix", here.ServerSocket())
	if err != nil {
		t.Fatal(err)
	}
	node := &httptest.Server{Listener: socket, Config: &http.Server{Handler: healthOf("node")}}
	node.Start()
	defer node.Close()

	_, terminal := openTerminal(t)
	defer terminal.Close()
	for _, c := range []struct {
		atTrialPort string // the cluster that replies there
		stderr      io.Writer
		refuses     bool
	}{{"trial", terminal, true}, {"trial", io.Discard, false}, {"node", terminal, false}, {"", terminal, false}} {
		_, dev := serveAsTrial(t, healthOf(c.atTrialPort))
		got := selectedBy(c.stderr, here, dev)
		if refused := strings.Contains(got, errTwoClusters.Error()); refused != c.refuses || !strings.Contains(got, here.ServerSocket()) {
			t.Errorf("%+v: %s", c, got)
		}
	}
}

// The same holds on a node without a running server.
func TestTrialOnNodeWithoutServer(t *testing.T) {
	testneed.Root(t)
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	_, dev := serveAsTrial(t, healthOf("trial"))
	_, terminal := openTerminal(t)
	defer terminal.Close()

	for flags, want := range map[string]string{"--role=gateway": "127.0.0.9:5555", "--role=server --tls=/tls": "server is not running"} {
		here := setup.Dirs{ConfigDir: t.TempDir(), DataDir: t.TempDir()}
		config := "LOCALSNAP_NODE=--id=m2 --address=127.0.0.2 --servers=127.0.0.9:5555 " + flags
		if err := os.WriteFile(filepath.Join(here.ConfigDir, "node.conf"), []byte(config), 0o600); err != nil {
			t.Fatal(err)
		}

		if got := selectedBy(io.Discard, here, dev); !strings.Contains(got, want) {
			t.Errorf("%s, in a unit: %s; want %s", flags, got, want)
		}
		if got := selectedBy(terminal, here, dev); !strings.Contains(got, errTwoClusters.Error()) {
			t.Errorf("%s, on a terminal: %s", flags, got)
		}
	}
}

// healthOf replies like a server of a cluster or, without one, like another program.
func healthOf(cluster string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { w.Header().Set(inventory.HeaderCluster, cluster) }
}

func serveAsTrial(t *testing.T, h http.Handler) (*httptest.Server, []address.Server) {
	server := httptest.NewServer(h)
	t.Cleanup(server.Close)
	return server, []address.Server{{HostPort: address.Loopback(server.Listener.Addr().(*net.TCPAddr).Port)}}
}

// selectedBy returns the socket or the servers of a command that names no cluster, or its error.
func selectedBy(stderr io.Writer, here setup.Dirs, dev []address.Server) string {
	a := &access{err: stderr}
	if err := a.selectDefault(here, dev); err != nil || a.noServer != nil {
		return errors.Join(err, a.noServer).Error()
	}
	return a.Socket + strings.Join(a.endpoints(), ",")
}
