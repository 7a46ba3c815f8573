package role

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/pprof"
	"os"
	"path/filepath"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/internal/local"
	"github.com/localsnap/localsnap/internal/sleep"
)

// AdminSocket is the name of the socket in a role's data directory.
const AdminSocket = "admin.sock"

// adminTimeout bounds the wait for canceled requests during shutdown.
const adminTimeout = time.Second

// admin serves a role's admin socket. Only root and the role's user can open it, so it needs no
// authentication. An optional TCP listener serves only metrics, for a Prometheus that runs as
// another user or on another machine.
type admin struct {
	socket   socketPath
	listener net.Listener // nil if the file system was unwritable
	pending  bool         // Run must create the socket
	mux      *http.ServeMux
	metrics  net.Listener // nil unless exposed
	log      *slog.Logger
}

// openAdmin listens in the data directory dir, which the caller has locked. The caller must then
// call Run or close. If the file system is unwritable, openAdmin logs a warning, and Run creates the socket later.
func openAdmin(dir string, log *slog.Logger) (*admin, error) {
	a := &admin{mux: http.NewServeMux(), log: log}
	a.mux.HandleFunc("/debug/pprof/", pprof.Index)
	a.mux.HandleFunc("/debug/pprof/cmdline", pprof.Cmdline)
	a.mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	a.mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
	a.mux.HandleFunc("/debug/pprof/trace", pprof.Trace)

	var err error
	if a.socket, err = adminSocketIn(dir); err != nil {
		return nil, fmt.Errorf("admin socket: %w", err)
	}
	a.listener, err = local.Replace(a.socket.path) // the directory is locked, so an existing socket is stale
	if unwritable(err) {
		log.Warn("no admin socket until the file system is writable", "path", filepath.Join(dir, AdminSocket), "err", err)
		a.pending = true
	} else if err != nil {
		a.socket.close()
		return nil, fmt.Errorf("admin socket in %s: %w", dir, err)
	}
	return a, nil
}

// A socketPath is a path that fits in the address of a Unix socket. It is valid until close.
type socketPath struct {
	path string
	dir  *os.File // nil unless path leads through this descriptor
}

// adminSocketIn returns the path of the admin socket in dir. If the plain path is too long, the result leads
// through a descriptor of dir.
func adminSocketIn(dir string) (socketPath, error) {
	if plain := filepath.Join(dir, AdminSocket); len(plain) <= local.MaxPath {
		return socketPath{path: plain}, nil
	}
	opened, err := os.Open(dir)
	if err != nil {
		return socketPath{}, err
	}
	return socketPath{path: fmt.Sprintf("/proc/self/fd/%d/%s", opened.Fd(), AdminSocket), dir: opened}, nil
}

func (p socketPath) close() {
	if p.dir != nil {
		p.dir.Close()
	}
}

// socketRetry is the interval between attempts to create the socket on a full or read-only file system.
const socketRetry = 5 * time.Second

// serveLater serves the socket once the file system is writable.
func (a *admin) serveLater(ctx context.Context) error {
	for sleep.For(ctx, socketRetry) == nil {
		if l, err := local.Replace(a.socket.path); err == nil {
			return a.serve(ctx, l, a.mux)
		}
	}
	return nil
}

// AdminClient returns an HTTP client for the admin socket in dir. It ignores the host in URLs.
func AdminClient(dir string) *http.Client {
	return &http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			socket, err := adminSocketIn(dir)
			if err != nil {
				return nil, err
			}
			defer socket.close()
			return new(net.Dialer).DialContext(ctx, "unix", socket.path)
		},
	}}
}

// serveMetrics serves the metrics of r at /metrics.
func (a *admin) serveMetrics(r *prometheus.Registry) {
	a.mux.Handle("/metrics", promhttp.HandlerFor(r, promhttp.HandlerOpts{}))
}

// expose also serves metrics at a TCP address, unless the address is zero.
func (a *admin) expose(on network, at address.HostPort, id *identity.Identity) error {
	if at == (address.HostPort{}) {
		return nil
	}
	l, err := on.listen(at)
	if err == nil {
		a.metrics = id.Listen(l, identity.User, identity.Admin)
	}
	return err
}

// Run serves until ctx ends, and removes the socket.
func (a *admin) Run(ctx context.Context) error {
	defer a.socket.close()
	g, ctx := errgroup.WithContext(ctx)
	if a.listener != nil {
		g.Go(func() error { return a.serve(ctx, a.listener, a.mux) })
	}
	if a.pending {
		g.Go(func() error { return a.serveLater(ctx) })
	}
	if a.metrics != nil {
		only := http.NewServeMux()
		only.Handle("/metrics", a.mux)
		g.Go(func() error { return a.serve(ctx, a.metrics, only) })
	}
	return g.Wait()
}

func (a *admin) serve(ctx context.Context, l net.Listener, h http.Handler) error {
	server := &http.Server{
		Handler:           h,
		ReadHeaderTimeout: 5 * time.Second,
		BaseContext:       func(net.Listener) context.Context { return ctx },
		ConnContext:       func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, connKey{}, c) },
		ErrorLog:          slog.NewLogLogger(a.log.Handler(), slog.LevelWarn),
	}
	ended := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(ended)
		brief, cancel := context.WithTimeout(context.Background(), adminTimeout)
		defer cancel()
		if server.Shutdown(brief) != nil {
			server.Close()
		}
	})
	err := server.Serve(l)
	if stop() {
		server.Close()
		return fmt.Errorf("serve at %v: %w", l.Addr(), err)
	}
	<-ended
	return nil
}

// close closes the listeners. It is harmless after Run.
func (a *admin) close() {
	if a != nil {
		hangUp(a.listener, a.metrics)
		a.socket.close()
	}
}
