package integration

import (
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// A slowListener delays the TLS handshake of each connection, as an overloaded machine does.
type slowListener struct{ net.Listener }

func (l slowListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return slowConn{conn, sync.OnceFunc(func() { time.Sleep(400 * time.Millisecond) })}, err
}

type slowConn struct {
	net.Conn
	delay func()
}

func (c slowConn) Read(p []byte) (int, error) {
	c.delay()
	return c.Conn.Read(p)
}

// A slow server fails the check of one of the balancer's two backends. The other one must keep it, and pass API requests to it.
func TestBalancerKeepsSlowServers(t *testing.T) {
	need(t, "haproxy")
	t.Parallel()
	dir := issueCertificates(t)
	for _, failing := range []string{"/healthz", "/readyz"} {
		var failures atomic.Int32
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == failing {
				failures.Add(1)
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		}))
		server.Listener = slowListener{server.Listener}
		startWithCertificate(t, server, filepath.Join(dir, "m1"))
		balancer := secureBalancer(t, dir, server.Listener.Addr().String())

		// The balancer assumes at its start that all servers are up.
		ctx := testContext(t, time.Minute)
		if err := wait(ctx, "three rounds of checks", func() (bool, error) { return failures.Load() >= 3*apiServers, nil }); err != nil {
			t.Fatal(err)
		}
		err := wait(ctx, "a reply although "+failing+" fails", func() (bool, error) {
			_, err := run(ctx, dir, "curl", "-fsS", "http://"+balancer+"/SnapshotCloneService/ListFile")
			return err == nil, nil
		})
		if err != nil {
			t.Error(err)
		}
	}
}
