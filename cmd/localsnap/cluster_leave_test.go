package main

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/setup"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// nodeWithServer returns a node that has a server and a gateway in the data directory dir.
func nodeWithServer(t *testing.T, id, dir string) *role.Node {
	port, err := launch.FreePorts()
	if err != nil {
		t.Fatal(err)
	}
	at := address.Loopback(port)
	return &role.Node{
		Dir: filepath.Join(dir, "node"), Address: at,
		Server:  &role.Server{ID: id, Dir: filepath.Join(dir, "server"), Members: []address.Member{{ID: id, At: address.Server{HostPort: at}}}},
		Gateway: &role.Gateway{Dir: filepath.Join(dir, "gateway"), NBD: address.Loopback(port + 40)},
	}
}

func TestNodeWorksAfterLeave(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	ctx, here := t.Context(), setup.Dirs{ConfigDir: t.TempDir(), DataDir: t.TempDir()}
	first, second := nodeWithServer(t, "m1", t.TempDir()), nodeWithServer(t, "m2", here.DataDir)
	first.Bootstrap, second.Servers = true, []address.Server{{HostPort: first.Address}}
	launch.Ready(t, &first.Ready, first.Run)
	running := launch.Go(second.Run)
	defer running.Stop()

	config := "LOCALSNAP_NODE=--id=m2 --address=127.0.0.1 --role=server --tls=/tls --servers=" + first.Address.String() + "\n"
	if err := errors.Join(os.Mkdir(here.UserDir(), 0o700), os.WriteFile(filepath.Join(here.ConfigDir, "node.conf"), []byte(config), 0o600)); err != nil {
		t.Fatal(err)
	}

	var warnings strings.Builder
	admin := &access{api: client.New(first.Address.String())}
	admin.Timeout, admin.out, admin.err = time.Minute, io.Discard, &warnings
	defer admin.api.HTTP.CloseIdleConnections()
	polltest.Await(t, "the second node to join", func() bool {
		nodes, _ := admin.api.ListNodes(ctx, client.ListNodesRequest{})
		reports := slices.ContainsFunc(nodes.Nodes, func(n client.Node) bool { return n.Server == "m2" && n.Reports })
		return reports && role.AwaitNode(ctx, second.Dir) == nil
	})
	if err := (&clusterLeave{ID: "m2"}).Run(ctx, admin); err != nil || !strings.Contains(warnings.String(), "localsnap node retire m2") {
		t.Fatalf("cluster leave: %v, with the warnings %q", err, &warnings)
	}
	if strings.Contains(warnings.String(), "TLS") {
		t.Errorf("a cluster without TLS got the warnings %q", &warnings)
	}
	polltest.Await(t, "the server to leave", func() bool { return role.ServerLeft(ctx, here.DataDir) })

	for _, state := range []string{"running", "stopped"} {
		a := access{noServer: errUnreachable}
		a.useJoined(here)
		if a.noServer != nil || a.TLS != here.UserDir() {
			t.Errorf("on the %s node, commands use the certificate %q: %v", state, a.TLS, a.noServer)
		}

		var e doctor.Evidence
		examineLocal(ctx, &e, []string{here.DataDir})
		examineNode(ctx, &e, here.DataDir)
		if slices.ContainsFunc(e.Roles, func(r doctor.Role) bool { return r.Role == "server" }) {
			t.Errorf("on the %s node, doctor examines the server that has left", state)
		}
		running.Stop()
	}
}

func TestLeaveWarnsOfCredentialsWithTLS(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct{ dir, certificates string }{
		"the caller has the CA":            {"/tls", `{}`},
		"the leader has seen certificates": {"", `{"m1:5555":1}`},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			io.WriteString(w, `{"Code":"0","Message":"-","Nodes":[{"Name":"m2","Server":"m2","Gateway":"m2","Reports":true}],"Certificates":`+test.certificates+`}`)
		}))
		defer server.Close()

		var warnings strings.Builder
		a := &access{api: client.New(server.URL), Timeout: time.Minute, err: &warnings, credentials: credentials{TLS: test.dir}}
		if err := a.warnOfLeave(t.Context(), "m2"); err != nil || !strings.Contains(warnings.String(), "with TLS, commands, disks that are attached at boot") {
			t.Errorf("%s: %v, with the warnings %q", name, err, &warnings)
		}
	}
}
