package nemesis

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/integration"
)

// startSecureFleet runs four nodes with TLS. Each certificate has only the roles of its node. m1 has all roles, m2 has
// those of the chart's storage pods, m3 is a witness, and m4 stores the third replica.
func startSecureFleet(t *testing.T) *fleet {
	if !*long {
		t.Parallel()
	}
	f := &fleet{network: newNetwork(t), dir: t.TempDir(), program: os.Getenv(binaryVariable)}
	f.servers = []*process{f.newProcess("m1"), f.newProcess("m2"), f.newProcess("m3")}
	f.chunkservers = []*process{f.newProcess("m4")}
	roles := []string{"server,chunkserver,gateway", "server,chunkserver", "server", "chunkserver"}

	ca, admin := filepath.Join(f.dir, "ca"), filepath.Join(f.dir, "admin")
	must(t, tool("", f.program, "cert", "ca", "--out", ca))
	must(t, tool("", f.program, "cert", "user", "root", "--admin", "--ca", ca, "--out", admin))
	f.authority = filepath.Join(ca, "ca-cert.pem")
	f.access = "--socket=" + filepath.Join(f.servers[0].dir, "server", "admin.sock")

	for i, n := range f.processes() {
		holder := fmt.Sprint("m", i+1) // the balancers' files expect these names
		must(t, tool("", f.program, "cert", "node", holder, "--ca", ca, "--role", roles[i], "--host", n.address, "--out", n.dir+".tls"))
		if strings.Contains(roles[i], "chunkserver") {
			must(t, integration.BeginSmall(filepath.Join(n.dir, "chunkserver")))
		}
		n.args = []string{
			"node", "--role", roles[i], "--id", n.name, "--host", n.name, "--address", n.address, "--data", n.dir,
			"--tls", n.dir + ".tls", "--nbd-socket", socket(n), "--servers", f.addresses(), fmt.Sprint("--bootstrap=", i == 0),
		}
		n.start()
	}

	root, err := identity.Open(admin, slog.New(slog.DiscardHandler))
	must(t, err)
	dial := root.Dialer(identity.Server)
	f.api = client.New(strings.Split(f.addresses(), ",")...)
	f.api.HTTP.Transport = &http.Transport{DialContext: func(ctx context.Context, _, to string) (net.Conn, error) { return dial(ctx, to) }}
	t.Cleanup(f.api.HTTP.CloseIdleConnections)
	return f
}
