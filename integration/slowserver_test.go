package integration

import (
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/internal/balancer"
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

// All servers are slow, and fail one of the two health checks. The balancer must still pass API requests to them.
func TestBalancerKeepsSlowServers(t *testing.T) {
	// nginx has no health checks.
	checks := map[balancer.Kind][]string{balancer.HAProxy: {"/healthz", "/readyz"}, balancer.Caddy: {"/readyz"}}

	eachBalancer(t, func(t *testing.T, kind balancer.Kind) {
		for _, failing := range []string{"/healthz", "/readyz"} {
			var failures atomic.Int32
			front := fakeServers{slow: true, health: func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == failing {
					failures.Add(1)
					w.WriteHeader(http.StatusServiceUnavailable)
				}
			}}.startBehind(t, kind)

			// The balancer assumes at its start that all servers are up.
			err := wait(front.ctx, "three rounds of checks", func() (bool, error) {
				return failures.Load() >= 3*apiServers || !slices.Contains(checks[kind], failing), nil
			})
			if err != nil {
				t.Fatal(err)
			}
			err = wait(front.ctx, "a reply although "+failing+" fails", func() (bool, error) {
				status, _, _ := front.get(front.ctx, "/SnapshotCloneService/ListFile")
				return status == http.StatusOK, nil
			})
			if err != nil {
				t.Error(err)
			}
		}
	})
}
