package integration

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/internal/balancer"
)

// An upgrade replaces the balancer's file last, so the files of 0.14.0 must work with today's servers. Behind that
// haproxy.cfg, a client that never retries still notices no dead leader.
func TestBalancerFilesOfTheLastRelease(t *testing.T) {
	need(t, "curl")
	eachBalancer(t, func(t *testing.T, kind balancer.Kind) {
		ctx, r := testContext(t, 2*time.Minute), startRoles(t)
		setup := balancer.Setup{Kind: kind, Deploy: "testdata/balancers-0.14.0", Listen: r.address(45)}
		for i := range r.servers {
			r.awaitServer(i)
			setup.Servers = append(setup.Servers, r.address(i))
		}
		launchBalancer(t, setup, r.balancerLog())

		api := client.New(setup.Listen)
		defer api.HTTP.CloseIdleConnections()
		r.awaitLabels(ctx, api)
		l := &life{name: "before"}
		l.live(ctx, api)
		l.check(ctx, api)
		if l.err != nil {
			t.Fatal(l.err)
		}
		if kind != balancer.HAProxy {
			return
		}

		r.servers[r.leader(ctx)].Kill()
		for i := range 2 * apiServers {
			url := fmt.Sprintf("http://%s/SnapshotCloneService?Version=1.5&User=%s&Action=CreateDir&File=/after%d", setup.Listen, user, i)
			if _, err := run(ctx, "", "curl", "-sS", "--fail-with-body", url); err != nil {
				t.Error(err)
			}
		}
	})
}

// The manual of 0.11.0 set the variables in HAProxy's environment, and added TLS with sed. Operators' scripts still do.
func TestHAProxyAcceptsTheEarlierInstallation(t *testing.T) {
	need(t, "haproxy", "curl")
	t.Parallel()
	front := fakeServers{name: "node", serve: replyWithAddress}.startServers(t, balancer.HAProxy)
	dir := shippedFilesWith(t, strings.NewReplacer())
	writeOwnCertificate(t, dir, "localhost")
	const edit = `cat fullchain.pem privkey.pem >api.pem
sed -i -e "s|^    default-server|& ssl verify required ca-file $0|" -e "s|^    bind .*|& ssl crt $PWD/api.pem|" haproxy.cfg`
	if _, err := run(front.ctx, dir, "sh", "-ec", edit, front.setup.CA); err != nil {
		t.Fatal(err)
	}

	path, err := LookPath("haproxy")
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(path, "-db", "-f", filepath.Join(dir, "haproxy.cfg"))
	cmd.Env = append(os.Environ(), "LOCALSNAP_BIND="+front.address)
	for i, server := range front.setup.Servers {
		cmd.Env = append(cmd.Env, fmt.Sprintf("LOCALSNAP_SERVER_%d=%s", i+1, server), fmt.Sprintf("LOCALSNAP_NAME_%d=node", i+1))
	}
	launchBalancerCommand(t, front.setup, cmd, front.log)

	url := "https://" + strings.Replace(front.address, "127.0.0.1", "localhost", 1)
	for _, path := range []string{"/api/ListFile", "/data/snapshots/1"} {
		if _, err := run(front.ctx, dir, "curl", "-fsS", "--cacert", "fullchain.pem", url+path); err != nil {
			t.Error(err)
		}
	}
	if status, _, _ := front.get(front.ctx, "/"); status == http.StatusOK {
		t.Error("HAProxy serves a request without TLS")
	}
}
