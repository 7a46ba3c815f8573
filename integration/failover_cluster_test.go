package integration

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster/identity"
	"github.com/localsnap/localsnap/integration/internal/balancer"
	"github.com/localsnap/localsnap/internal/launch"
)

// A seat is an address that the balancer knows, with the metadata server that has it at present.
type seat struct {
	address, certificates string

	id      string // empty while the seat is free
	flags   []string
	process *launch.Process
}

// A securedCluster has three or four metadata servers and three chunkservers behind a balancer. All use TLS.
type securedCluster struct {
	*roles
	ctx     context.Context
	seats   [apiServers + 1]*seat
	started int // the number of servers that have got an ID

	front   string      // the address of the balancer
	trusted *tls.Config // verifies the balancer and the servers
	token   string      // of an administrator
	admin   *client.Client
}

func startSecuredCluster(ctx context.Context, t *testing.T, kind balancer.Kind) *securedCluster {
	port, err := FreePorts()
	c := &securedCluster{roles: &roles{t: t, dir: t.TempDir(), port: port}, ctx: ctx}
	c.must(err)
	c.must(identity.NewAuthority(c.path("ca"), 48*time.Hour))
	c.trusted = &tls.Config{RootCAs: x509.NewCertPool()}
	c.trusted.RootCAs.AppendCertsFromPEM(c.read("ca/ca-cert.pem"))

	var addresses, urls, founders []string
	for i := range c.seats {
		c.seats[i] = &seat{address: c.address(i), certificates: c.issue(fmt.Sprint("m", i+1), identity.Server)}
		addresses = append(addresses, c.address(i))
		urls = append(urls, "https://"+c.address(i))
	}
	for _, s := range c.seats[:apiServers] {
		founders = append(founders, c.assignID(s))
	}
	for _, s := range c.seats[:apiServers] {
		s.flags = founders
		c.launch(s)
	}

	for i := range chunkservers {
		beginSmall(t, c.chunks(i))
		certificates := c.issue(fmt.Sprint("c", i), identity.Chunkserver)
		c.start("chunkserver", "--data="+c.chunks(i), "--listen="+c.address(30+i), "--servers="+strings.Join(addresses, ","), "--tls="+certificates)
	}

	c.admin = client.New(urls...)
	c.admin.HTTP.Transport = &http.Transport{TLSClientConfig: c.trusted, DisableKeepAlives: true}
	c.awaitReady()
	c.token = c.command("token", "create", "root", "--admin")
	c.admin.Token = c.token
	c.command("copyset", "list", "--wait")

	c.startFront(kind, addresses)
	return c
}

func (c *securedCluster) startFront(kind balancer.Kind, servers []string) {
	c.issue("api", identity.Balancer)
	c.must(os.WriteFile(c.path("api.pem"), slices.Concat(c.read("api/server-cert.pem"), c.read("api/server-key.pem")), 0o600))

	c.front = c.address(45)
	launchBalancer(c.t, balancer.Setup{
		Kind: kind, Listen: c.front, Servers: servers,
		CA: c.path("ca/ca-cert.pem"), Certificate: c.path("api.pem"), RevealKeys: true,
	}, c.balancerLog())
}

func (c *securedCluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *securedCluster) path(name string) string { return filepath.Join(c.dir, name) }

func (c *securedCluster) read(name string) []byte {
	data, err := os.ReadFile(c.path(name))
	c.must(err)
	return data
}

// issue creates a certificate, and returns its directory.
func (c *securedCluster) issue(name string, role identity.Role) string {
	holder := identity.Holder{Name: name, Roles: []identity.Role{role}}
	c.must(identity.Issue(c.path("ca"), c.path(name), holder, []string{"127.0.0.1"}, 24*time.Hour))
	return c.path(name)
}

// command runs a command at the first server's admin socket, and returns its output.
func (c *securedCluster) command(args ...string) string {
	c.t.Helper()
	out, err := exec.CommandContext(c.ctx, binary, append(args, "--socket", c.path("s1/admin.sock"))...).Output()
	c.must(err)
	return strings.TrimSpace(string(out))
}

// assignID gives a free seat a new server, and returns the flag that names it.
func (c *securedCluster) assignID(s *seat) string {
	c.started++
	s.id = fmt.Sprint("s", c.started)
	return "--server=" + s.id + "=" + s.address
}

func (c *securedCluster) launch(s *seat) {
	args := []string{"server", "--id=" + s.id, "--data=" + c.path(s.id), "--tls=" + s.certificates}
	s.process = launch.Command(c.t, prioritized(append(args, s.flags...)), c.path(s.id+".log"))
}

// members returns the seats that have a server.
func (c *securedCluster) members() []*seat {
	return slices.DeleteFunc(slices.Clone(c.seats[:]), func(s *seat) bool { return s.id == "" })
}

// passes reports whether a server passes the health check at a path.
func (c *securedCluster) passes(s *seat, path string) bool {
	response, err := c.admin.HTTP.Get("https://" + s.address + path)
	if err != nil {
		return false
	}
	defer response.Body.Close()
	return response.StatusCode == http.StatusOK
}

func (c *securedCluster) awaitReady() {
	for _, s := range c.members() {
		c.await(c.ctx, s.id+" to be ready", func() (bool, error) { return c.passes(s, "/readyz"), nil })
	}
}

// awaitHealthy waits until the cluster tolerates the next fault.
func (c *securedCluster) awaitHealthy() {
	c.awaitReady()
	c.await(c.ctx, "all servers to be healthy voters", func() (bool, error) {
		reply, err := c.admin.ListServers(c.ctx, client.ListServersRequest{})
		unfit := slices.ContainsFunc(reply.Servers, func(s client.Server) bool { return !s.Healthy || s.Role == client.ServerJoining })
		return !unfit && len(reply.Servers) == len(c.members()), err
	})
}

// pick returns the leader, or a follower.
func (c *securedCluster) pick(leader bool) (picked *seat) {
	c.await(c.ctx, "a server to pick", func() (bool, error) {
		for _, picked = range c.members() {
			if c.passes(picked, "/leader") == leader {
				return true, nil
			}
		}
		return false, nil
	})
	return picked
}

// These methods inject a fault into a server. Each returns the function that ends the fault.

func (c *securedCluster) kill(s *seat) (end func()) {
	s.process.Kill()
	return func() { c.launch(s) }
}

func (c *securedCluster) freeze(s *seat) (end func()) {
	c.must(s.process.Signal(syscall.SIGSTOP))
	return func() { c.must(s.process.Signal(syscall.SIGCONT)) }
}

func (c *securedCluster) restart(s *seat) (end func()) {
	c.must(s.process.Signal(syscall.SIGTERM))
	c.must(s.process.Wait())
	c.launch(s)
	return func() {}
}

// join starts a server on the free seat, which joins through the server s.
func (c *securedCluster) join(s *seat) (end func()) {
	free := c.seats[slices.IndexFunc(c.seats[:], func(s *seat) bool { return s.id == "" })]
	free.flags = []string{c.assignID(free), "--join=" + s.address}
	c.launch(free)
	return func() {}
}

func (c *securedCluster) leave(s *seat) (end func()) {
	c.must(c.admin.RemoveServer(c.ctx, client.RemoveServerRequest{ID: s.id}))
	c.await(c.ctx, s.id+" to exit", func() (bool, error) { return !s.process.Running(), nil })
	s.id = ""
	return func() {}
}
