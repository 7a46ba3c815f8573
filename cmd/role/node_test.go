package role

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/role/scrape"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// newNode returns a node with a server, a gateway and the given number of chunkservers.
func newNode(t *testing.T, id string, disks int) *Node {
	dir, port := t.TempDir(), freePorts(t)
	n := &Node{
		Dir:    filepath.Join(dir, "node"),
		Server: &Server{ID: id, Dir: filepath.Join(dir, "server"), Members: []address.Member{{ID: id, At: address.Server{HostPort: address.Loopback(port)}}}},
	}
	for i := range disks {
		n.Chunkservers = append(n.Chunkservers, &Chunkserver{
			Dir: filepath.Join(dir, fmt.Sprint("chunkserver", i)), Listen: address.Loopback(port + chunkserverOffset + i), Store: fleetStore,
		})
	}
	if disks > 0 {
		n.Gateway = &Gateway{Dir: filepath.Join(dir, "gateway"), NBD: address.Loopback(port + chunkserverOffset + disks)}
	}
	return n
}

// runNode runs n until the test ends.
func runNode(t *testing.T, n *Node) {
	t.Helper()
	launch.Ready(t, &n.Ready, n.Run)
}

// A disk that fails under load stops only its own chunkserver: the NBD connection survives. The
// chunkserver returns when the disk works again, and the gateway then calls it directly again.
func TestNodeSurvivesFailedDisk(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	n, disk := newNode(t, "m1", 3), vfstest.NewDisk()
	failing := n.Chunkservers[0]
	failing.Store.FS = disk
	if err := n.Init(ctx); err != nil {
		t.Fatal(err)
	}
	runNode(t, n)
	self := n.Server.Members[0].At
	witness := newNode(t, "witness", 0)
	witness.Servers = []address.Server{self}
	runNode(t, witness)

	users := client.New(self.String())
	defer users.HTTP.CloseIdleConnections()
	polltest.Await(t, "the witness to join", func() bool {
		reply, err := users.ListServers(ctx, client.ListServersRequest{})
		return err == nil && len(reply.Servers) == 2
	})
	remote := openExport(ctx, t, n)
	round := byte(0)
	use := func() {
		t.Helper()
		round++
		want := bytes.Repeat([]byte{round}, 4096)
		for off := int64(0); off < 1<<30; off += 1 << 27 {
			err := remote.WriteAt(ctx, want, off)
			got, readErr := remote.Read(ctx, off, 4096)
			if err := errors.Join(err, readErr); err != nil || !bytes.Equal(got, want) {
				t.Fatalf("round %d at offset %d: wrong data, or %v", round, off, err)
			}
		}
	}
	running := func() bool {
		_, ok := n.local.Load(failing.Listen.String())
		return ok
	}
	use()
	disk.Fail("sync")
	polltest.Await(t, "the chunkserver to fail", func() bool { use(); return !running() })
	use()
	disk.Fail("")
	polltest.Await(t, "the chunkserver to restart", running)
	use()
}

// With a replica on its own node, a gateway reads without the network. It sees every write, also while
// another node restarts and the copysets change their epochs.
func TestNodeReadsLocally(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	n, others := newNode(t, "m1", 1), newNode(t, "m2", 2)
	self := n.Server.Members[0].At
	n.Bootstrap, others.Server, others.Gateway, others.Servers = true, nil, nil, []address.Server{self}
	disk := vfstest.NewDisk()
	failing := others.Chunkservers[0]
	failing.Store.FS = disk
	runNode(t, others)
	runNode(t, n)
	remote := openExport(ctx, t, n)
	const chunks, stride = 16, 1 << 26
	round := byte(0)
	block := func(i int64) []byte { return bytes.Repeat([]byte{round, byte(i)}, 2048) }
	verify := func(i int64) {
		t.Helper()
		if got, err := remote.Read(ctx, i*stride, 4096); err != nil || !bytes.Equal(got, block(i)) {
			t.Fatalf("round %d, chunk %d: stale data, or %v", round, i, err)
		}
	}
	overwrite := func() {
		t.Helper()
		round++
		for i := range int64(chunks) {
			if err := remote.WriteAt(ctx, block(i), i*stride); err != nil {
				t.Fatal(err)
			}
			verify(i)
		}
	}
	metric := func(dir, name string) float64 {
		m, _ := scrape.Role(ctx, AdminClient(dir), "http://admin")
		return m.Sum(name)
	}
	awaitLocal := func() {
		t.Helper()
		polltest.Await(t, "all reads to be local, and some at a secondary", func() bool {
			const all, secondary = "localsnap_chunkserver_reads_total", "localsnap_gateway_local_reads_total"
			own, followed := metric(n.Chunkservers[0].Dir, all), metric(n.Gateway.Dir, secondary)
			for i := range int64(chunks) {
				verify(i)
			}
			return metric(n.Chunkservers[0].Dir, all) == own+chunks && metric(n.Gateway.Dir, secondary) > followed
		})
	}
	overwrite()
	awaitLocal()
	disk.Fail("sync")
	polltest.Await(t, "the other chunkserver to fail", func() bool { overwrite(); return others.localServer(failing.Listen.String()) == nil })
	disk.Fail("")
	overwrite()
	awaitLocal()
}

// openExport creates a volume of 1 GiB and opens it through the node's gateway.
func openExport(ctx context.Context, t *testing.T, n *Node) (remote *nbd.Remote) {
	t.Helper()
	users := client.New(n.Server.Members[0].At.String())
	defer users.HTTP.CloseIdleConnections()
	polltest.Await(t, "a volume", func() bool {
		return users.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: "/v", Size: 1}) == nil
	})
	polltest.Await(t, "the export", func() bool {
		var err error
		remote, err = nbd.Client{Address: n.Gateway.NBD.String()}.Open(ctx, "/v")
		return err == nil
	})
	t.Cleanup(func() { remote.Close(true) })
	return remote
}

// An empty server directory creates a cluster only on request.
func TestNodeDoesNotCreateASecondCluster(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	if err := newNode(t, "m1", 0).Run(ctx); !errors.Is(err, errNoCluster) {
		t.Errorf("with an empty directory: %v", err)
	}
	n := newNode(t, "m1", 0) // as if it was killed while it began to join
	if err := errors.Join(os.Mkdir(n.Server.Dir, 0o700), os.WriteFile(filepath.Join(n.Server.Dir, "raft.db"), nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	if err := n.Run(ctx); !errors.Is(err, errNoCluster) {
		t.Errorf("with an empty log: %v", err)
	}
}

func TestNodeFailsOnBusyPort(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	n := newNode(t, "m1", 1)
	n.Bootstrap = true
	l, err := listen(n.Chunkservers[0].Listen)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if err := n.Run(ctx); !errors.As(err, new(*InUseError)) {
		t.Errorf("got %v, want a port in use", err)
	}
}

func TestNodeStartsNoRoleWithStaleNBDHost(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	n := newNode(t, "m1", 1)
	n.Bootstrap, n.Gateway.NBD.Host = true, "192.0.2.77" // reserved for documentation
	if err := n.Run(t.Context()); !errors.Is(err, syscall.EADDRNOTAVAIL) || !strings.Contains(err.Error(), "--nbd-host") {
		t.Errorf("got %v, want an error that names the flag", err)
	}
	if _, err := os.Stat(n.Server.Dir); err == nil {
		t.Error("the server has started")
	}
}

// A failed server is retried, except on a directory that has become empty or after its removal from the
// cluster. A reload overrides both.
func TestSupervisor(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		data, fail := filepath.Join(dir, "data"), make(chan error)
		var runs atomic.Int32
		log := slog.New(slog.DiscardHandler)
		guard := &serverGuard{node: &Node{Dir: t.TempDir(), Server: &Server{Dir: dir}, log: log}}
		s := newSupervisor(log, "role", dir, guard.around(func(ctx context.Context, a attempt) error {
			runs.Add(1)
			if err := os.WriteFile(data, nil, 0o600); err != nil {
				t.Error(err)
			}
			a.ready()
			select {
			case err := <-fail:
				return err
			case <-ctx.Done():
				return nil
			}
		}))
		go s.supervise(t.Context())
		want := func(n int32, after string) {
			t.Helper()
			time.Sleep(2 * maxRestartPause)
			if got := runs.Load(); got != n {
				t.Fatalf("%d runs after %s, want %d", got, after, n)
			}
		}
		fail <- syscall.EIO
		want(2, "a failure")

		s.reload <- struct{}{} // while it runs, so it has no effect
		if err := errors.Join(os.Remove(data), os.Mkdir(filepath.Join(dir, "lost+found"), 0o700)); err != nil {
			t.Fatal(err)
		}
		fail <- syscall.EIO
		want(2, "the disk was replaced")
		s.reload <- struct{}{}
		want(3, "a reload")

		fail <- cluster.ErrExpelled
		want(3, "its removal")
		s.reload <- struct{}{}
		want(4, "a reload")
	})
}

// The servers that a node has learned survive a restart, and follow its own.
func TestNodeRemembersServers(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	id := issueFor(t, filepath.Join(t.TempDir(), "ca"), testDay, "server")
	n := newNode(t, "m1", 0)
	n.Dir, n.Identity, n.log = t.TempDir(), id, slog.New(slog.DiscardHandler)
	own := n.Server.Members[0].At.String()
	n.saveServers([]string{"127.0.0.2:5555", own, "malformed"})
	again := &Node{Dir: n.Dir, Server: n.Server, Servers: []address.Server{{HostPort: address.Loopback(1)}}, Identity: id}
	again.loadServers()
	if got, want := fmt.Sprint(again.servers()), "["+own+" 127.0.0.2:5555 127.0.0.1:1]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
