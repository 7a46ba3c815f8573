package role

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/uuid"
	"go.uber.org/goleak"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/local"
)

func TestMain(m *testing.M) {
	buffer.Spoil(true)
	goleak.VerifyTestMain(m)
}

func TestListenBusy(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	at := address.Loopback(l.Addr().(*net.TCPAddr).Port)
	var busy *InUseError
	if _, err := listen(at); !errors.As(err, &busy) || busy.At != at {
		t.Errorf("busy port: %v", err)
	}
}

// A local peer reaches a chunkserver through its Unix socket, and through TCP if that cannot be
// opened.
func TestListenForPeers(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	at := address.Loopback(freePorts(t))
	taken, err := local.Listen(at.String())
	if err != nil {
		t.Fatal(err)
	}
	for _, way := range []string{"tcp", "unix"} {
		listeners, err := sockets{}.listenForPeers(at, false, nil, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		taken.Close() // it was in the way of the first round only
		conn, err := (*identity.Identity)(nil).Dialer()(t.Context(), at.String())
		if err != nil {
			t.Fatal(err)
		}
		if got := conn.RemoteAddr().Network(); got != way {
			t.Errorf("called by %s, want %s", got, way)
		}
		conn.Close()
		for _, l := range listeners {
			l.Close()
		}
	}
}

func TestClaim(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	d, err := Claim(dir)
	if err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(dir); err != nil || info.Mode().Perm() != 0o700 {
		t.Errorf("a new directory is %v, %v; want one that is its owner's alone", info, err)
	}
	if _, err := Claim(dir); err == nil || !strings.Contains(err.Error(), "another directory") {
		t.Errorf("claimed twice: %v", err)
	}
	if err := d.Release(); err != nil {
		t.Fatal(err)
	}
	if _, err := Claim(dir); err != nil {
		t.Errorf("claim after release: %v", err)
	}
}

// Other users can read nothing in a data directory, even if they can enter it.
func TestDirectoriesArePrivate(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	dir := t.TempDir()
	left := filepath.Join(dir, "snapshots") // as earlier versions made it
	if err := errors.Join(os.Chmod(dir, 0o755), os.Mkdir(left, 0o755)); err != nil {
		t.Fatal(err)
	}
	d, err := Claim(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer d.Release()
	running, _ := startDev(t)
	for _, root := range []string{left, running.Dir} {
		err := filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
			if errors.Is(err, fs.ErrNotExist) {
				return nil // it was there a moment ago
			}
			info, err := os.Lstat(path)
			if err == nil && info.Mode().Perm()&0o077 != 0 && path != running.Dir {
				t.Errorf("%s is %v", path, info.Mode())
			}
			return nil
		})
		if err != nil {
			t.Error(err)
		}
	}
}

func TestGatewayID(t *testing.T) {
	t.Parallel()
	dir, log := t.TempDir(), slog.New(slog.DiscardHandler)
	first := gatewayID(dir, log)
	if again := gatewayID(dir, log); again != first {
		t.Errorf("got %s after %s", again, first)
	}
	if gatewayID(t.TempDir(), log) == first {
		t.Error("two gateways of one name")
	}
	copied := t.TempDir()
	if err := os.CopyFS(copied, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	if gatewayID(copied, log) == first {
		t.Error("a copy of the directory has the ID of the original")
	}
	origin, err := originOf(dir)
	_, sameInode, _ := strings.Cut(origin, " ")
	err = errors.Join(err, os.WriteFile(filepath.Join(dir, originFile), []byte("another-boot "+sameInode), 0o600))
	blocker := filepath.Join(dir, gatewayFile+".tmp")
	if err := errors.Join(err, os.Mkdir(blocker, 0o700)); err != nil {
		t.Fatal(err)
	}
	for range 2 { // the failed write must not make the copied ID valid
		if gatewayID(dir, log) == first {
			t.Error("a clone of the machine has the ID of the original")
		}
	}
	if err := errors.Join(os.Remove(blocker), os.WriteFile(filepath.Join(dir, gatewayFile), nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	if id := gatewayID(dir, log); id == "" || id != gatewayID(dir, log) {
		t.Errorf("an empty file gave the ID %q, which does not last", id)
	}
}

// A cluster whose start is interrupted, or fails half way, leaves nothing
// behind: another one can start in its place.
func TestDevLeavesNothing(t *testing.T) {
	tier.Full(t)
	dir, port := t.TempDir(), freePorts(t)
	cluster := func() *Dev {
		return &Dev{Dir: dir, APIPort: port, NBDPort: port + chunkserverOffset + devChunkservers, Store: fleetStore}
	}
	taken, err := listen(address.Loopback(cluster().NBDPort))
	if err != nil {
		t.Fatal(err)
	}
	var busy *InUseError
	if err := cluster().Run(t.Context()); !errors.As(err, &busy) || busy.At.Port != cluster().NBDPort {
		t.Fatalf("busy NBD port: %v", err)
	}
	taken.Close()
	for range 2 {
		d := cluster()
		ctx, cancel := context.WithCancel(t.Context())
		ready := false
		d.Ready = func() {
			ready = true
			d.servers[0].node.ReadLocal(func(state *fsm.State) error {
				for i, cs := range state.Chunkservers() {
					if want := d.chunkservers[i].Listen.String(); int(cs.ID) != i+1 || cs.Address != want {
						t.Errorf("chunkserver %d is at %s, want %s", cs.ID, cs.Address, want)
					}
				}
				return nil
			})
			cancel()
		}
		if err := d.Run(ctx); err != nil {
			t.Errorf("run: %v", err)
		}
		cancel()
		if !ready {
			t.Error("ended before it was ready")
		}
	}
}

// A server is removed, and the process exits before that server learns of it. After a restart the
// cluster is ready with the other two, and reports only their addresses.
func TestDevWithoutAServer(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	dir, port := t.TempDir(), freePorts(t)
	for round, when := range []func(context.Context, *Dev){
		func(ctx context.Context, d *Dev) {
			users := client.New(d.Present()[1].String())
			defer users.HTTP.CloseIdleConnections()
			if err := users.RemoveServer(ctx, client.RemoveServerRequest{ID: "s1"}); err != nil {
				t.Error(err)
			}
		},
		func(_ context.Context, d *Dev) {
			want := []address.Server{{HostPort: address.Loopback(port + 1)}, {HostPort: address.Loopback(port + 2)}}
			if diff := cmp.Diff(want, d.Present()); diff != "" {
				t.Error(diff)
			}
		},
	} {
		d := &Dev{Dir: dir, APIPort: port, NBDPort: port + chunkserverOffset + devChunkservers, Store: fleetStore}
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		ready := false
		d.Ready = func() { ready = true; when(ctx, d); cancel() }
		if err := d.Run(ctx); err != nil {
			t.Errorf("run: %v", err)
		}
		cancel()
		if !ready {
			t.Fatalf("start %d: not ready in time", round+1)
		}
	}
}

// A joining server waits until a new cluster has its ID.
func TestJoinAClusterWithoutAnID(t *testing.T) {
	t.Parallel()
	ids := []uuid.UUID{uuid.Nil, uuid.New()}
	asked := 0
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"Code": "0", "Message": "Exec success.", "Cluster": "%s"}`, ids[min(asked, 1)])
		asked++
	}))
	defer server.Close()
	users := client.New(server.URL)
	defer users.HTTP.CloseIdleConnections()
	if id, err := findCluster(t.Context(), users, slog.New(slog.DiscardHandler)); id != ids[1] || err != nil {
		t.Errorf("found %s, %v", id, err)
	}
}
