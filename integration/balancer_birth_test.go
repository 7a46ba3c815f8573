package integration

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/localsnap/localsnap/integration/internal/balancer"
)

const headerBirth = "Localsnap-Birth"

// birthServers are fake servers whose health checks report a birth. They answer a request with the birth that it has.
type birthServers struct {
	birth   atomic.Int64
	unready atomic.Bool
}

func (b *birthServers) fake() fakeServers {
	return fakeServers{
		serve: func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Header.Get(headerBirth)) },
		health: func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get(headerBirth) == "?" {
				w.Header().Set(headerBirth, fmt.Sprint(b.birth.Load()))
			}
			if b.unready.Load() && r.URL.Path == "/readyz" {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		},
	}
}

// birthOn returns the birth that the servers get for a request on conn. The client claims one of its own.
func (f *front) birthOn(conn net.Conn) string {
	f.t.Helper()
	fmt.Fprint(conn, rawRequest{line: "GET /", header: headerBirth + ": 1\r\n"}.text())
	birth, err := io.ReadAll(f.receive(conn).Body)
	if err != nil {
		f.t.Fatal(err)
	}
	return string(birth)
}

func (f *front) awaitBirth(conn net.Conn, want string) {
	f.t.Helper()
	if err := wait(f.ctx, fmt.Sprintf("the birth %q", want), func() (bool, error) { return f.birthOn(conn) == want, nil }); err != nil {
		f.t.Fatal(err)
	}
}

// A number that stuck would make the servers refuse all changes an hour later.
func TestHAProxyPassesOnOnlyAFreshBirth(t *testing.T) {
	t.Parallel()
	needCheckVariables(t)
	var servers birthServers
	front := servers.fake().startServers(t, balancer.HAProxy)
	process := launchBalancer(t, front.setup, front.log)
	conn := front.dial()

	for _, birth := range []int64{500, 1 << 40, 7} { // the number falls after a restore, and in a new cluster
		servers.birth.Store(birth)
		front.awaitBirth(conn, fmt.Sprint(birth))
	}
	servers.unready.Store(true)
	front.awaitBirth(conn, "")
	servers.unready.Store(false)
	front.awaitBirth(conn, "7")

	// A reload stops the old process in this way. That ends its checks, but not its connections.
	if err := process.Signal(syscall.SIGUSR1); err != nil {
		t.Fatal(err)
	}
	front.awaitClosedListener()
	if birth := front.birthOn(conn); birth != "" {
		t.Errorf("a stopping process passes on the birth %s", birth)
	}
}
