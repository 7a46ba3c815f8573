package integration

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/integration/internal/balancer"
	"github.com/localsnap/localsnap/internal/launch"
)

// fakeServers describes HTTP servers that stand for the metadata servers, with the same kind of TLS.
type fakeServers struct {
	serve  http.HandlerFunc // receives all requests except health checks
	health http.HandlerFunc // nil passes all checks
	slow   bool             // delay each TLS handshake
	count  int              // by default three

	// adjust, if not nil, changes the balancer's setup.
	adjust func(*balancer.Setup)

	name, host string        // replace the right values in the certificates
	role       identity.Role // likewise
	foreign    bool          // the balancer trusts another CA
}

// A front is a running load balancer with fake servers.
type front struct {
	t       *testing.T
	ctx     context.Context
	address string
	servers []*httptest.Server
	setup   balancer.Setup
	log     string // the balancer's output
}

// startBehind runs the servers and a balancer until the test ends.
func (s fakeServers) startBehind(t *testing.T, kind balancer.Kind) *front {
	t.Helper()
	f := s.startServers(t, kind)
	launchBalancer(t, f.setup, f.log)
	return f
}

// startServers runs the servers until the test ends. The caller starts the balancer.
func (s fakeServers) startServers(t *testing.T, kind balancer.Kind) *front {
	t.Helper()
	ca, otherCA := t.TempDir(), t.TempDir()
	port, err := launch.FreePorts()
	if err := errors.Join(err, identity.NewAuthority(ca, 2*time.Hour), identity.NewAuthority(otherCA, 2*time.Hour)); err != nil {
		t.Fatal(err)
	}
	f := &front{t: t, ctx: testContext(t, time.Minute), address: loopback(port)}
	setup := balancer.Setup{Kind: kind, Deploy: shippedFiles, Listen: f.address, CA: filepath.Join(ca, "ca-cert.pem")}
	if s.foreign {
		setup.CA = filepath.Join(otherCA, "ca-cert.pem")
	}

	for i := range cmp.Or(s.count, apiServers) {
		server := s.start(t, ca, fmt.Sprint("m", i+1))
		f.servers = append(f.servers, server)
		setup.Servers = append(setup.Servers, server.Listener.Addr().String())
	}
	if s.adjust != nil {
		s.adjust(&setup)
	}
	f.setup, f.log = setup, filepath.Join(t.TempDir(), "log")
	return f
}

// start runs one server, with a certificate from the CA in a directory.
func (s fakeServers) start(t *testing.T, ca, name string) *httptest.Server {
	t.Helper()
	dir := t.TempDir()
	holder := identity.Holder{Name: cmp.Or(s.name, name), Roles: []identity.Role{cmp.Or(s.role, identity.Server)}}
	if err := identity.Issue(ca, dir, holder, []string{cmp.Or(s.host, "127.0.0.1")}, time.Hour); err != nil {
		t.Fatal(err)
	}
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, "server-cert.pem"), filepath.Join(dir, "server-key.pem"))
	if err != nil {
		t.Fatal(err)
	}

	server := httptest.NewUnstartedServer(s)
	if s.slow {
		server.Listener = slowListener{server.Listener}
	}
	server.TLS = &tls.Config{Certificates: []tls.Certificate{pair}, MinVersion: tls.VersionTLS13}
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	t.Cleanup(server.Close)
	return server
}

func (s fakeServers) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	handler := s.serve
	if r.URL.Path == "/readyz" || r.URL.Path == "/healthz" {
		handler = s.health
	}
	if handler != nil {
		handler(w, r)
	}
}

// open sends a GET with a token. It uses a new connection, on which Go repeats no request.
func (f *front) open(ctx context.Context, path string, header http.Header) (*http.Response, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+f.address+path, nil)
	if err != nil {
		return nil, err
	}
	request.Host = "localhost" // by default, HAProxy 3.3 expects this name in the server's certificate
	request.Header = header
	request.Header.Set("Authorization", "Bearer secret")

	transport := new(http.Transport)
	f.t.Cleanup(transport.CloseIdleConnections)
	return transport.RoundTrip(request)
}

// get calls open, and reads the reply.
func (f *front) get(ctx context.Context, path string) (status int, body string, err error) {
	response, err := f.open(ctx, path, http.Header{})
	if err != nil {
		return 0, "", err
	}
	defer response.Body.Close()
	data, err := io.ReadAll(response.Body)
	return response.StatusCode, string(data), err
}
