package role

import (
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// wantCurrentFormat fails the test unless a server's state has the current format.
func wantCurrentFormat(t *testing.T, s *Server) {
	t.Helper()
	var format uint64
	err := s.node.ReadLocal(func(state *fsm.State) error { format = state.Format(); return nil })
	if err != nil || format != fsm.Format {
		t.Errorf("server %s is ready with format %d (%v), want %d", s.ID, format, err, fsm.Format)
	}
}

func TestDevIsReadyWithCurrentFormat(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	d := new(Dev)
	d.start(t)
	for _, s := range d.servers {
		wantCurrentFormat(t, s)
	}
}

// Servers are started one after the other, as with systemctl start. None waits for a later one,
// but the cluster is not ready until the last one is up.
func TestNewClusterReadiness(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	e := startEnsemble(t, 3)
	var members []address.Member
	for i, at := range e.servers {
		members = append(members, address.Member{ID: e.id(i), At: at})
	}
	start := func(i int) *Server {
		s := &Server{ID: e.id(i), Members: members, Dir: filepath.Join(e.dir, e.id(i))}
		launch.Ready(t, &s.Ready, s.Run)
		return s
	}
	readyz := func(s *Server) (status int, body string) {
		reply, err := e.users.HTTP.Get("http://" + s.node.Self().API + "/readyz")
		if err != nil {
			t.Fatal(err)
		}
		defer reply.Body.Close()
		text, _ := io.ReadAll(reply.Body)
		return reply.StatusCode, string(text)
	}

	servers := []*Server{start(0), start(1)}
	if _, err := e.users.ListServers(t.Context(), client.ListServersRequest{}); err != nil { // waits for a leader
		t.Fatal(err)
	}
	for _, s := range servers {
		if status, body := readyz(s); status != http.StatusServiceUnavailable || !strings.Contains(body, "server s2 does not respond") {
			t.Errorf("/readyz of %s without the third server: %d %q", s.ID, status, body)
		}
	}
	// A client that does not check readiness is held, not rejected.
	began, early := time.Now(), make(chan error, 1)
	go func() {
		_, err := e.users.CreateReservation(t.Context(), client.CreateReservationRequest{User: "ann", File: "/none", Machine: "m", Device: "d"})
		early <- err
	}()
	last := start(2)
	wantCurrentFormat(t, last)
	if err := <-early; !client.Refused(err, client.NotExist) && time.Since(began) < startupHold {
		t.Errorf("reserving a missing volume during startup: %v, want code %v", err, client.NotExist)
	}
	for _, s := range append(servers, last) {
		polltest.Await(t, "/readyz to succeed", func() bool { status, _ := readyz(s); return status == http.StatusOK })
		wantCurrentFormat(t, s)
	}
}
