package integration

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/integration/internal/balancer"
	"github.com/localsnap/localsnap/internal/launch"
)

// The ports of a node.
const (
	nodeAPIPort     = 5555
	nodeRaftPort    = 5565
	nodeControlPort = 5575
	nodeDrivePort   = 5585
)

// recoveryLimit bounds each wait for the cluster or its clients.
const recoveryLimit = 2 * time.Minute

// A securedCluster has nodes with a metadata server, a drive and a gateway each, behind a balancer. All use TLS.
type securedCluster struct {
	t     *testing.T
	dir   string
	nodes []*lanMachine

	// reader is a machine with only a gateway, which no fault strikes. It reads the snapshots, because the lease of a
	// failed reader lasts longer than a request.
	reader *lanMachine

	kind     balancer.Kind
	balancer *balancer.Service
	front    string      // the address of the balancer
	trusted  *tls.Config // verifies the balancer and the servers
	token    string      // of an administrator
	admin    *client.Client

	// closesIdle is set while the balancer may close an idle connection just as its client reuses it.
	closesIdle atomic.Bool
}

func startSecuredCluster(t *testing.T, kind balancer.Kind, nodes int) *securedCluster {
	c := &securedCluster{t: t, dir: t.TempDir(), kind: kind}
	createBridge(t)
	c.must(identity.NewAuthority(c.path("ca"), 48*time.Hour))
	c.must(identity.Issue(c.path("ca"), c.path("root"), identity.Holder{Name: "root", Roles: []identity.Role{identity.Admin}}, nil, 24*time.Hour))
	c.trusted = &tls.Config{RootCAs: x509.NewCertPool()}
	c.trusted.RootCAs.AppendCertsFromPEM(c.read("ca/ca-cert.pem"))

	for i := range nodes {
		c.nodes = append(c.nodes, newLANMachine(t, i+1, c.dir))
	}
	c.reader = newLANMachine(t, 50, c.dir)
	for _, m := range c.nodes {
		c.prepareNode(m)
	}
	c.reader.args = slices.Concat([]string{"gateway"}, c.commonFlags(c.reader, identity.Gateway))

	var urls []string
	for _, server := range c.servers() {
		urls = append(urls, "https://"+server)
	}
	c.admin = client.New(urls...)
	c.admin.HTTP.Transport = &http.Transport{TLSClientConfig: c.trusted, DisableKeepAlives: true}

	c.startMachines()
	c.startFront()
	return c
}

func (c *securedCluster) prepareNode(m *lanMachine) {
	m.system = newLoopDisk(c.t, c.path(m.name), "300M")
	m.drive = newLoopDisk(c.t, c.path(m.name+"/chunkserver"), "8G")
	beginSmall(c.t, m.drive.dir)

	m.args = []string{"node", "--id=" + m.name, "--host=" + m.name, "--address=" + m.address, "--cache-size=32M"}
	m.args = append(m.args, c.commonFlags(m, identity.Server, identity.Chunkserver, identity.Gateway)...)
}

// commonFlags issues a machine's certificate, and returns the flags that a node and a gateway share.
func (c *securedCluster) commonFlags(m *lanMachine, roles ...identity.Role) []string {
	certificates := c.path(m.name + "-tls")
	c.must(identity.Issue(c.path("ca"), certificates, identity.Holder{Name: m.name, Roles: roles}, []string{m.address}, 24*time.Hour))
	return []string{"--data=" + c.path(m.name), "--tls=" + certificates, "--nbd-socket=" + m.socket, "--servers=" + strings.Join(c.servers(), ",")}
}

// startMachines creates the cluster on the first node, and lets the others join it.
func (c *securedCluster) startMachines() {
	for i, m := range append(slices.Clone(c.nodes), c.reader) {
		if i == 0 {
			m.start("--bootstrap")
		} else {
			m.start()
		}
		c.t.Cleanup(func() {
			m.process.Kill()
			if c.t.Failed() {
				c.t.Logf("%s:\n%s", m.name, Tail(m.log.file.Name()))
			}
		})
		c.await("the first server", func() bool { return c.passes(c.nodes[0], "/readyz") })
	}

	token, err := c.command("token", "create", "root", "--admin").Output()
	c.must(err)
	c.token = strings.TrimSpace(string(token))
	c.admin.Token = c.token
	c.awaitHealthy()
}

func (c *securedCluster) startFront() {
	holder := identity.Holder{Name: "api", Roles: []identity.Role{identity.Balancer}}
	c.must(identity.Issue(c.path("ca"), c.path("api"), holder, []string{ownAddress}, 24*time.Hour))
	c.must(os.WriteFile(c.path("api.pem"), slices.Concat(c.read("api/server-cert.pem"), c.read("api/server-key.pem")), 0o600))

	c.front = ownAddress + ":8443"
	c.balancer = balancer.Setup{
		Kind: c.kind, Deploy: "../deploy", Listen: c.front, Servers: c.servers(),
		CA: c.path("ca/ca-cert.pem"), Certificate: c.path("api.pem"), RevealKeys: true,
	}.Service(c.t)
	log := filepath.Join(os.Getenv(isolatedLogs), "balancer.log")
	launch.Command(c.t, c.balancer.Command(), log)
	c.t.Cleanup(func() {
		if c.t.Failed() {
			c.t.Logf("%s:\n%s", c.kind, c.balancerTroubles(log))
		}
	})

	c.await("the balancer to listen", func() bool {
		conn, err := net.Dial("tcp", c.front)
		return err == nil && conn.Close() == nil
	})
}

// haproxyTrouble matches the log lines in which HAProxy changes a server's state, or fails a request.
var haproxyTrouble = regexp.MustCompile(`(?m)^<\d>(Server (servers|leaderless)/.*|.* 50[234] \d+ - - .*)\n`)

// balancerTroubles returns the part of the balancer's log that explains a failed request.
func (c *securedCluster) balancerTroubles(log string) string {
	if c.kind != balancer.HAProxy {
		return Tail(log)
	}

	const maxLines = 40
	text, err := os.ReadFile(log)
	c.must(err)
	return strings.Join(haproxyTrouble.FindAllString(string(text), maxLines), "")
}

func (c *securedCluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *securedCluster) await(what string, done func() bool) {
	c.t.Helper()
	c.awaitWithin(recoveryLimit, what, done)
}

func (c *securedCluster) awaitWithin(limit time.Duration, what string, done func() bool) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), limit)
	defer cancel()
	c.must(wait(ctx, what, func() (bool, error) { return done(), nil }))
}

func (c *securedCluster) path(name string) string { return filepath.Join(c.dir, name) }

func (c *securedCluster) read(name string) []byte {
	data, err := os.ReadFile(c.path(name))
	c.must(err)
	return data
}

func apiAddressOf(m *lanMachine) string { return fmt.Sprint(m.address, ":", nodeAPIPort) }

func (c *securedCluster) servers() (addresses []string) {
	for _, m := range c.nodes {
		addresses = append(addresses, apiAddressOf(m))
	}
	return addresses
}

// command returns a command of an administrator that bypasses the balancer.
func (c *securedCluster) command(args ...string) *exec.Cmd {
	args = append(args, "--tls="+c.path("root"), "--servers="+strings.Join(c.servers(), ","))
	return exec.CommandContext(c.t.Context(), binary, args...)
}

// passes reports whether a server passes the health check at a path.
func (c *securedCluster) passes(m *lanMachine, path string) bool {
	checker := http.Client{Transport: c.admin.HTTP.Transport, Timeout: 2 * time.Second}
	response, err := checker.Get("https://" + apiAddressOf(m) + path)
	if err != nil {
		return false
	}
	defer response.Body.Close()
	return response.StatusCode == http.StatusOK
}

// awaitHealthy waits until the cluster tolerates the next fault.
func (c *securedCluster) awaitHealthy() {
	c.t.Helper()
	for _, m := range c.nodes {
		c.await(m.name+" to be ready", func() bool { return c.passes(m, "/readyz") })
	}

	c.await("all servers to be healthy voters", func() bool {
		reply, err := c.admin.ListServers(c.t.Context(), client.ListServersRequest{})
		unfit := slices.ContainsFunc(reply.Servers, func(s client.Server) bool { return !s.Healthy || s.Role == client.ServerJoining })
		return err == nil && !unfit && len(reply.Servers) == len(c.nodes)
	})

	c.await("all replicas to be in sync", func() bool {
		reply, err := c.admin.ListPools(c.t.Context(), client.ListPoolsRequest{})
		if err != nil || len(reply.Pools) == 0 {
			return false
		}
		pool := reply.Pools[0]
		return pool.Health == client.PoolHealthy && pool.Moving == 0 && pool.Chunkservers == len(c.nodes)
	})
}

// pick returns the leader, or a follower.
func (c *securedCluster) pick(leader bool) (picked *lanMachine) {
	c.await("a server to pick", func() bool {
		for _, picked = range c.nodes {
			if c.passes(picked, "/leader") == leader {
				return true
			}
		}
		return false
	})
	return picked
}

// elections returns how often a server has become the leader.
func (c *securedCluster) elections() (count int) {
	for _, m := range c.nodes {
		log, err := os.ReadFile(m.log.file.Name())
		c.must(err)
		count += len(regexp.MustCompile(`cluster: leader changed.* leader=`+m.name+`\n`).FindAll(log, -1))
	}
	return count
}
