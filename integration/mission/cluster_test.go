package mission

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/integration"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/internal/launch"
)

const (
	firstServers, drives = 3, 3

	// The ports of the drives and of the gateway follow those of the servers at these offsets.
	driveOffset, gatewayOffset = 30, 40

	// attemptLimit bounds one attempt of a step. It allows for a busy machine.
	attemptLimit = 30 * time.Second
)

// A cluster has metadata servers, drives and a gateway, each in a process of its own.
type cluster struct {
	t           *testing.T
	dir, binary string
	port        int // the first of its block

	servers []*server
	drives  []*launch.Process
	gateway nbd.Client
}

type server struct {
	id, address string
	flags       []string
	process     *launch.Process
}

// startCluster builds localsnap and starts a cluster, which runs until the test ends.
func startCluster(t *testing.T) *cluster {
	port, err := launch.FreePorts()
	if err != nil {
		t.Fatal(err)
	}
	c := &cluster{t: t, dir: t.TempDir(), port: port}
	c.binary = filepath.Join(c.dir, "localsnap")
	if err := integration.Build(c.binary); err != nil {
		t.Fatal(err)
	}

	var members []string
	for range firstServers {
		members = append(members, c.addServer().memberFlag())
	}
	for _, s := range c.servers {
		s.flags = append(s.flags, members...)
		c.restart(s)
	}

	servers := "--servers=" + strings.Join(c.addresses(), ",")
	for i := range drives {
		name := fmt.Sprint("drive", i)
		if err := integration.BeginSmall(filepath.Join(c.dir, name)); err != nil {
			t.Fatal(err)
		}
		c.drives = append(c.drives, c.run("chunkserver", name, servers, "--listen="+c.address(driveOffset+i)))
	}

	c.run("gateway", "gateway", servers, fmt.Sprint("--nbd-port=", port+gatewayOffset))
	c.gateway.Address = c.address(gatewayOffset)
	return c
}

// run starts a role with its data in the directory name. If the test fails, it prints the end of the role's log.
func (c *cluster) run(role, name string, flags ...string) *launch.Process {
	data := filepath.Join(c.dir, name)
	log := data + ".log"
	c.t.Cleanup(func() {
		if c.t.Failed() {
			c.t.Logf("the log of %s:\n%s", name, integration.Tail(log))
		}
	})

	cmd := exec.Command(c.binary, append([]string{role, "--data=" + data}, flags...)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} // a test that times out runs no cleanup
	return launch.Command(c.t, cmd, log)
}

func (c *cluster) address(offset int) string { return fmt.Sprint("127.0.0.1:", c.port+offset) }

func (c *cluster) addresses() (all []string) {
	for _, s := range c.servers {
		all = append(all, s.address)
	}
	return all
}

// step repeats an attempt until it succeeds, because a busy machine can lose its leader at any time.
func (c *cluster) step(what string, attempt func(context.Context) error) {
	c.t.Helper()
	var lastFailure string
	polltest.Await(c.t, what, func() bool {
		ctx, cancel := context.WithTimeout(c.t.Context(), attemptLimit)
		defer cancel()

		err := attempt(ctx)
		if err != nil && err.Error() != lastFailure {
			lastFailure = err.Error()
			c.t.Logf("%s: %v", what, err)
		}
		return err == nil
	})
}

// addServer chooses the name and the address of another server, but does not start it.
func (c *cluster) addServer() *server {
	id := fmt.Sprint("server", len(c.servers))
	s := &server{id: id, address: c.address(len(c.servers)), flags: []string{"--id=" + id}}
	c.servers = append(c.servers, s)
	return s
}

func (s *server) memberFlag() string { return "--server=" + s.id + "=" + s.address }

// restart starts a server that is not running.
func (c *cluster) restart(s *server) { s.process = c.run("server", s.id, s.flags...) }

// leader waits until a server reports that it leads.
func (c *cluster) leader() (leader *server) {
	c.t.Helper()
	c.step("a leader", func(ctx context.Context) error {
		for _, leader = range c.servers {
			if status, _, err := get(ctx, leader.address, "/leader"); err == nil && status == http.StatusOK {
				return nil
			}
		}
		return errors.New("no server leads")
	})
	return leader
}

// join starts another server, and waits until it votes.
func (c *cluster) join() {
	c.t.Helper()
	others := strings.Join(c.addresses(), ",")
	s := c.addServer()
	s.flags = append(s.flags, s.memberFlag(), "--join="+others)
	c.restart(s)

	c.step("the join of "+s.id, c.checkVoters)
}

// leave removes a running server from the cluster, and then ends its process.
func (c *cluster) leave(s *server) {
	c.t.Helper()
	c.servers = slices.DeleteFunc(c.servers, func(other *server) bool { return other == s })
	c.step("the removal of "+s.id, func(ctx context.Context) error {
		refusal := client.New(c.addresses()...).RemoveServer(ctx, client.RemoveServerRequest{ID: s.id})
		if err := c.checkVoters(ctx); err != nil {
			return errors.Join(refusal, err)
		}
		return nil // even after a refusal, because an earlier attempt may have removed the server
	})
	s.process.Kill()
}

// checkVoters returns an error unless the cluster consists of c.servers, and each of them is a healthy voter.
func (c *cluster) checkVoters(ctx context.Context) error {
	reply, err := client.New(c.addresses()...).ListServers(ctx, client.ListServersRequest{})
	if err != nil {
		return err
	}

	var members []string
	for _, s := range reply.Servers {
		if !s.Healthy || s.Role == client.ServerJoining {
			return fmt.Errorf("%s is not a healthy voter", s.ID)
		}
		members = append(members, s.Address)
	}
	slices.Sort(members)
	if !slices.Equal(members, c.addresses()) {
		return fmt.Errorf("the members are %v, want %v", members, c.addresses())
	}
	return nil
}
