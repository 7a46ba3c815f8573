package role

import (
	"context"
	"io/fs"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/role/scrape"
	"github.com/localsnap/localsnap/internal/local"
)

// serveAdmin runs an admin socket in dir until the returned function is called.
func serveAdmin(t *testing.T, dir string) (stop func()) {
	t.Helper()
	a, err := openAdmin(dir, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- a.Run(ctx) }()
	return func() {
		t.Helper()
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
}

func TestAdminSocket(t *testing.T) {
	dir := t.TempDir()
	stop := serveAdmin(t, dir)
	info, err := os.Lstat(filepath.Join(dir, AdminSocket))
	if err != nil || info.Mode() != fs.ModeSocket|0o600 {
		t.Fatalf("the admin socket is %v, %v; want a socket that is its owner's alone", info, err)
	}
	reply, err := AdminClient(dir).Get("http://admin/debug/pprof/goroutine?debug=1")
	if err != nil || reply.StatusCode != http.StatusOK {
		t.Fatalf("pprof answers %v, %v", reply, err)
	}
	reply.Body.Close()
	stop()
	if _, err := os.Lstat(filepath.Join(dir, AdminSocket)); !os.IsNotExist(err) {
		t.Errorf("the socket is left behind: %v", err)
	}
}

// The admin socket waits for its requests, because the role closes its files afterward.
func TestAdminSocketEndsWithItsRequests(t *testing.T) {
	a, err := openAdmin(t.TempDir(), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	begun := make(chan struct{})
	var answered atomic.Bool
	a.mux.HandleFunc("/slow", func(_ http.ResponseWriter, r *http.Request) {
		close(begun)
		<-r.Context().Done()
		time.Sleep(50 * time.Millisecond)
		answered.Store(true)
	})
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		<-begun
		cancel()
	}()
	go func() {
		if reply, err := AdminClient(filepath.Dir(a.listener.Addr().String())).Get("http://admin/slow"); err == nil {
			reply.Body.Close()
		}
	}()
	if err := a.Run(ctx); err != nil || !answered.Load() {
		t.Errorf("Run returned %v, with a request in flight: %t", err, !answered.Load())
	}
}

// A stale socket is replaced, but another kind of file is not.
func TestAdminSocketIsThereAlready(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, AdminSocket)
	fd, err := syscall.Socket(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	if err != nil {
		t.Fatal(err)
	}
	if err := syscall.Bind(fd, &syscall.SockaddrUnix{Name: path}); err != nil {
		t.Fatal(err)
	}
	syscall.Close(fd)
	serveAdmin(t, dir)()

	if err := os.WriteFile(path, []byte("not a socket"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := openAdmin(dir, slog.New(slog.DiscardHandler)); err == nil {
		t.Fatal("a file was replaced by the admin socket")
	}
	if text, _ := os.ReadFile(path); string(text) != "not a socket" {
		t.Fatal("a file was removed for the admin socket")
	}
}

func TestAdminSocketInALongPath(t *testing.T) {
	dir := filepath.Join(t.TempDir(), strings.Repeat("x", local.MaxPath))
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	stop := serveAdmin(t, dir)
	reply, err := AdminClient(dir).Get("http://admin/debug/pprof/cmdline")
	if err != nil {
		t.Fatalf("doctor would report the role as not running: %v", err)
	}
	reply.Body.Close()
	stop()
	if _, err := os.Lstat(filepath.Join(dir, AdminSocket)); !os.IsNotExist(err) {
		t.Errorf("the socket remains: %v", err)
	}
}

// The metrics port serves metrics and no administrative routes.
func TestMetricsPort(t *testing.T) {
	a, err := openAdmin(t.TempDir(), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	if err := a.expose(sockets{}, address.Loopback(0), nil); err != nil {
		t.Fatal(err)
	}
	a.serveMetrics(roleRegistry("gateway", "", func(figures) {}))
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- a.Run(ctx) }()
	base := "http://" + a.metrics.Addr().String()
	m, err := scrape.Role(ctx, http.DefaultClient, base)
	if err != nil || m.Sum("localsnap_info", "role", "gateway") != 1 {
		t.Errorf("got %v, %v", m, err)
	}
	reply, err := http.Get(base + "/debug/pprof/")
	if err != nil {
		t.Fatal(err)
	}
	reply.Body.Close()
	if reply.StatusCode != http.StatusNotFound {
		t.Errorf("pprof answers Prometheus with %s", reply.Status)
	}
	http.DefaultClient.CloseIdleConnections()
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}
