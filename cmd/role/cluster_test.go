package role

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// ensemble is a metadata cluster whose servers come and go.
type ensemble struct {
	t       *testing.T
	dir     string
	servers []address.Server     // those that there may be
	roles   map[int]*launch.Role // the latest run of each server
	users   *client.Client
}

func startEnsemble(t *testing.T, size int) *ensemble {
	e := &ensemble{t: t, dir: t.TempDir(), roles: make(map[int]*launch.Role)}
	port := freePorts(t)
	for i := range size {
		e.servers = append(e.servers, address.Server{HostPort: address.Loopback(port + i)})
	}
	e.users = client.New(address.Texts(e.servers)...)
	t.Cleanup(e.users.HTTP.CloseIdleConnections)
	return e
}

// start runs a server until the test ends or it leaves.
func (e *ensemble) start(i int, join ...address.Server) {
	s := &Server{
		ID: e.id(i), Members: []address.Member{{ID: e.id(i), At: e.servers[i]}}, Join: join, Dir: filepath.Join(e.dir, e.id(i)), Gather: time.Second,
	}
	e.roles[i] = e.run(s.Run)
}

// run runs a role until the test ends or it fails.
func (e *ensemble) run(role func(context.Context) error) *launch.Role {
	r := launch.Go(role)
	e.t.Cleanup(func() { r.Stop() })
	return r
}

func (e *ensemble) id(i int) string { return fmt.Sprint("s", i) }

// voters waits until these servers make up the cluster, and are well.
func (e *ensemble) voters(want ...int) {
	e.t.Helper()
	polltest.Await(e.t, fmt.Sprint("voters ", want), func() bool {
		reply, err := e.users.ListServers(e.t.Context(), client.ListServersRequest{})
		if err != nil {
			e.t.Fatal(err)
		}
		return len(reply.Servers) == len(want) && !slices.ContainsFunc(reply.Servers, func(s client.Server) bool {
			return s.Role == client.ServerJoining || !s.Healthy
		})
	})
}

// leave has a server leave, and waits until its process has ended for that reason.
func (e *ensemble) leave(i int) {
	e.t.Helper()
	if err := e.users.RemoveServer(e.t.Context(), client.RemoveServerRequest{ID: e.id(i)}); err != nil {
		e.t.Fatalf("%s leaves: %v", e.id(i), err)
	}
	if err := e.roles[i].Wait(); !errors.Is(err, cluster.ErrExpelled) {
		e.t.Errorf("%s left, and ended with %v", e.id(i), err)
	}
}

// traffic asks all servers all the time, each first by one of its users, until the
// function that it returns is called. No request may fail, nor be forgotten.
func (e *ensemble) traffic() (end func()) {
	ctx, cancel := context.WithCancel(e.t.Context())
	var running sync.WaitGroup
	made := make([]int, len(e.servers))
	for i := range e.servers {
		c := client.New(address.Texts(slices.Concat(e.servers[i:], e.servers[:i]))...)
		if err := c.CreateDir(ctx, client.CreateDirRequest{User: "ann", File: fmt.Sprint("/", i)}); err != nil {
			e.t.Fatal(err)
		}
		running.Go(func() {
			defer c.HTTP.CloseIdleConnections()
			for ; ctx.Err() == nil; made[i]++ {
				if err := c.CreateDir(e.t.Context(), client.CreateDirRequest{User: "ann", File: fmt.Sprint("/", i, "/", made[i])}); err != nil {
					e.t.Errorf("request %d of user %d: %v", made[i], i, err)
					return
				}
				time.Sleep(time.Millisecond) // a user, not a benchmark
			}
		})
	}
	return func() {
		cancel()
		running.Wait()
		for i, n := range made {
			reply, err := e.users.ListFile(e.t.Context(), client.ListFileRequest{User: "ann", Dir: fmt.Sprint("/", i)})
			if err != nil || reply.TotalCount != n || n == 0 {
				e.t.Errorf("user %d created %d directories, but %d are listed, %v", i, n, reply.TotalCount, err)
			}
		}
		e.t.Logf("directories made: %v", made)
	}
}

// A cluster grows from one server to five and shrinks to a different one. No request fails, and
// clients that knew only the first server find the last.
func TestClusterGrowsAndShrinks(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	e := startEnsemble(t, 5)
	e.start(0)
	c := &Chunkserver{Dir: filepath.Join(e.dir, "chunks"), Listen: e.servers[0].Plus(chunkserverOffset), Servers: e.servers[:1]}
	e.run(c.Run)
	gateway := connectGateway(t, address.Controls(e.servers[:1]), "g", nil)
	end := e.traffic()
	e.start(1, e.servers[0])
	e.start(2, e.servers[0])
	e.voters(0, 1, 2)
	e.start(3, e.servers[0], e.servers[2])
	e.start(4, e.servers[0], e.servers[2])
	e.voters(0, 1, 2, 3, 4)
	for i := range 4 {
		e.leave(i)
	}
	e.voters(4)
	end()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	if _, err := gateway.List(ctx, ""); err != nil {
		t.Errorf("the gateway: %v", err)
	}
	polltest.Await(t, "the chunkserver", func() bool {
		reply, err := e.users.ListChunkservers(t.Context(), client.ListChunkserversRequest{})
		return err == nil && len(reply.Chunkservers) == 1 && reply.Chunkservers[0].Connected
	})
}

// All servers move to new addresses. Flags that name one of them suffice to find the rest.
func TestClusterMoves(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	e := startEnsemble(t, 6)
	e.start(0)
	e.start(1, e.servers[0])
	e.start(2, e.servers[0])
	e.voters(0, 1, 2)
	if err := e.users.CreateDir(t.Context(), client.CreateDirRequest{User: "ann", File: "/kept"}); err != nil {
		t.Fatal(err)
	}
	for i := range 3 {
		e.roles[i].Stop()
	}
	e.servers = e.servers[3:]
	e.start(0)
	e.start(1, e.servers[0])
	e.start(2, e.servers[0])
	e.voters(0, 1, 2)
	if _, err := e.users.ListFile(t.Context(), client.ListFileRequest{User: "ann", File: "/kept"}); err != nil {
		t.Error(err)
	}
	polltest.Await(t, "the new addresses to be told", func() bool {
		reply, err := e.users.ListServers(t.Context(), client.ListServersRequest{})
		return err == nil && !slices.ContainsFunc(reply.Servers, func(s client.Server) bool {
			return !slices.Contains(address.Texts(e.servers), s.Address)
		})
	})
}

// A server that needs a restart performs it without a supervisor. Any other failure ends it.
func TestServerRestartsItself(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	e, failures, starts := startEnsemble(t, 1), make(chan error), make(chan struct{}, 2)
	s := &Server{
		ID: e.id(0), Members: []address.Member{{ID: e.id(0), At: e.servers[0]}}, Dir: e.dir,
		Ready: func() { starts <- struct{}{} }, failures: failures,
	}
	running := e.run(s.Run)
	<-starts
	if err := e.users.CreateDir(t.Context(), client.CreateDirRequest{User: "ann", File: "/before"}); err != nil {
		t.Fatal(err)
	}
	failures <- cluster.ErrRestart
	polltest.Await(t, "the second start", func() bool { return len(starts) > 0 })
	if err := e.users.CreateDir(t.Context(), client.CreateDirRequest{User: "ann", File: "/before/after"}); err != nil {
		t.Errorf("after the restart: %v", err)
	}
	broken := errors.New("the disk is broken")
	failures <- broken
	if err := running.Wait(); !errors.Is(err, broken) {
		t.Errorf("the server ends with %v", err)
	}
}
