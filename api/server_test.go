package api

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// running is a Server that is serving on its own listener.
type running struct {
	address string
	stop    context.CancelFunc
	done    chan error // what Run returned
}

func run(t *testing.T, s *Server) *running {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return runOn(t, s, l)
}

func runOn(t *testing.T, s *Server, l net.Listener) *running {
	ctx, stop := context.WithCancel(context.Background())
	r := &running{l.Addr().String(), stop, make(chan error, 1)}
	go func() { r.done <- s.Run(ctx, l) }()
	t.Cleanup(func() {
		stop()
		if err := <-r.done; err != nil {
			t.Errorf("Run: %v", err)
		}
		r.done <- nil
	})
	return r
}

// wait returns when Run has returned.
func (r *running) wait() {
	err := <-r.done
	r.done <- err
}

func TestPeersListenerAdmitsOnlyRoles(t *testing.T) {
	t.Parallel()
	ca := newAuthority(t)
	peers, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	run(t, &Server{Metadata: &member{}, Identity: ca.server(t), Peers: peers})
	for role, admitted := range map[identity.Role]bool{identity.Server: true, identity.Gateway: true, identity.Admin: false} {
		id, err := identity.Open(ca.issue(t, role, "caller"), slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		c := newPeers(id, nil)
		response, err := c.Get("http://" + peers.Addr().String() + "/healthz")
		if err == nil {
			response.Body.Close()
		}
		c.CloseIdleConnections()
		if err == nil != admitted {
			t.Errorf("a certificate with the role %s: %v", role, err)
		}
	}
}

func TestPeersListenerSkipsAbandonedConnections(t *testing.T) {
	t.Parallel()
	peers, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l := (&Server{Identity: newAuthority(t).server(t), Peers: peers}).peerListener()
	defer l.Close()
	dial := func() net.Conn {
		conn, err := net.Dial("tcp", peers.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		return conn
	}

	dial().Close()
	waiting := dial()
	defer waiting.Close()
	accepted, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer accepted.Close()
	if got, want := accepted.RemoteAddr().String(), waiting.LocalAddr().String(); got != want {
		t.Errorf("accepted the connection from %s, want the one from %s", got, want)
	}
}

func TestEachRefusalReadsTheBody(t *testing.T) {
	t.Parallel()
	handler := (&Server{Metadata: &member{}}).Handler()
	for _, path := range []string{"/api/Clone", downloadPath + "1", "/healthz", "/nothing"} {
		long := strings.NewReader(strings.Repeat("x", 2*maxBody))
		reply := do(handler, httptest.NewRequest(http.MethodPost, path, long))
		if text := body(t, reply); reply.StatusCode == http.StatusOK || long.Len() > 0 {
			t.Errorf("%s has left %d bytes unread, and replies: %s", path, long.Len(), text)
		}
	}
}

func TestRequestIsFinishedBeforeTheServerStops(t *testing.T) {
	t.Parallel()
	begun, finish := make(chan struct{}), make(chan struct{})
	m := &member{}
	m.lead(func(context.Context, fsm.Command) (any, error) {
		close(begun)
		<-finish
		return fsm.Directory{}, nil
	})
	server := run(t, &Server{Metadata: m})
	reply := make(chan string)
	go func() {
		_, text := ask(t, server.address, makeDir)
		reply <- text
	}()
	<-begun
	server.stop()
	expectDraining(t, server.address)
	select {
	case err := <-server.done:
		t.Fatalf("Run returned %v while a request was in flight", err)
	case text := <-reply:
		t.Fatalf("%s before the command was done", text)
	default:
	}
	close(finish)
	expect(t, <-reply, client.OK, "")
	server.wait()
	if conn, err := net.Dial("tcp", server.address); err == nil {
		conn.Close()
		t.Error("a connection was accepted after Run returned")
	}
}

// expectDraining checks that a stopping server still answers health checks. HAProxy aborts the requests in flight
// of a server that refuses their connections.
func expectDraining(t *testing.T, address string) {
	t.Helper()
	balancer := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	for range 20 { // the shutdown runs concurrently, so the first check may precede it
		response, err := balancer.Get("http://" + address + "/readyz")
		if err != nil {
			t.Error(err)
			return
		}
		response.Body.Close()
		if response.StatusCode != http.StatusNotFound {
			t.Errorf("the health check got %s", response.Status)
		}
	}
}

func TestShutdownFailsWaitingRequests(t *testing.T) {
	t.Parallel()
	server := run(t, &Server{Metadata: &member{}, Timeout: time.Hour})
	reply := make(chan string)
	go func() {
		defer close(reply) // also if ask fails the test
		_, text := ask(t, server.address, makeDir)
		reply <- text
	}()
	polltest.Await(t, "the request to arrive", func() bool {
		_, metrics := ask(t, server.address, "/metrics")
		return strings.Contains(metrics, "\nlocalsnap_api_requests_in_flight 1\n")
	})

	server.stop()
	expect(t, <-reply, client.Stopped, "this server is stopping")
	server.wait()
}

// A server that has stopped holds no connection to another.
func TestShutdownClosesPeerConnections(t *testing.T) {
	t.Parallel()
	closed := make(chan struct{}, 1)
	leader := httptest.NewUnstartedServer(http.NotFoundHandler())
	leader.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateClosed {
			closed <- struct{}{}
		}
	}
	leader.Start()
	defer leader.Close()
	m := &member{}
	m.follow(leader.Listener.Addr().String())
	server := run(t, &Server{Metadata: m})
	ask(t, server.address, makeDir)
	server.stop()
	server.wait()
	select {
	case <-closed:
	case <-time.After(idlePeerTimeout / 3):
		t.Error("the connection to the leader is still open")
	}
}

func TestStoppingServer(t *testing.T) {
	t.Parallel()
	stopping := make(chan struct{})
	m := &member{}
	m.lead(made)
	h := (&Server{Metadata: m}).service(stopping).routes()
	expect(t, body(t, do(h, httptest.NewRequest(http.MethodGet, makeDir, nil))), client.OK, "")
	close(stopping)
	expect(t, body(t, do(h, httptest.NewRequest(http.MethodGet, makeDir, nil))), client.Stopped, "this server is stopping")
	passedOn := httptest.NewRequest(http.MethodGet, makeDir, nil)
	passedOn.Header.Set(headerForwarded, "1s")
	if r := do(h, passedOn); r.StatusCode != http.StatusMisdirectedRequest {
		t.Errorf("a request passed on: %d", r.StatusCode)
	}
	for path, want := range map[string]int{"/healthz": 200, "/readyz": 404, "/leader": 404} {
		if r := do(h, httptest.NewRequest(http.MethodGet, path, nil)); r.StatusCode != want {
			t.Errorf("%s: %d, want %d", path, r.StatusCode, want)
		}
	}
}

// A server that is leaving fails health checks but still serves requests.
func TestLeaving(t *testing.T) {
	t.Parallel()
	m, leaving := &member{}, make(chan struct{})
	m.lead(made)
	h := (&Server{Metadata: m, Leaving: leaving}).Handler()
	for _, want := range []int{http.StatusOK, http.StatusNotFound} {
		if r := do(h, httptest.NewRequest(http.MethodGet, "/readyz", nil)); r.StatusCode != want {
			t.Errorf("/readyz: %d, want %d", r.StatusCode, want)
		}
		expect(t, body(t, do(h, httptest.NewRequest(http.MethodGet, makeDir, nil))), client.OK, "")
		if want == http.StatusOK {
			close(leaving)
		}
	}
}

// leadership is a leader that reports its term.
type leadership struct{ *member }

func (l leadership) Self() cluster.Server                     { return cluster.Server{ID: "secret"} }
func (l leadership) Leadership() (leader string, term uint64) { return "secret", 1 }

// A leader asks a balancer for all requests, but not once it is leaving.
func TestLeavingEndsThePreference(t *testing.T) {
	t.Parallel()
	m, leaving := leadership{&member{}}, make(chan struct{})
	m.lead(made)
	h := (&Server{Metadata: m, Leaving: leaving}).Handler()
	check := httptest.NewRequest(http.MethodGet, "/readyz", nil)
	check.Header.Set(headerChecked, "s3")

	reply := do(h, check).Header
	if memo := reply.Get(headerMemo); reply.Get(headerPrefer) != "s3" || strings.Contains(memo, "secret") {
		t.Errorf("the leader replies with %v", reply)
	}

	close(leaving)
	check.Header.Set(headerMemo, reply.Get(headerMemo))
	if got := do(h, check).Header.Get(headerPrefer); got != noPreference {
		t.Errorf("the leaving leader prefers %q", got)
	}
}

func TestHealth(t *testing.T) {
	t.Parallel()
	leader, follower, lost := &member{}, &member{}, &member{}
	leader.lead(made)
	follower.follow("10.0.0.1:5555")
	for _, c := range []struct {
		m    *member
		path string
		want int
	}{
		{leader, "/healthz", 200}, {leader, "/readyz", 200}, {leader, "/leader", 200},
		{follower, "/healthz", 200}, {follower, "/readyz", 200}, {follower, "/leader", 503},
		{lost, "/healthz", 200}, {lost, "/readyz", 503}, {lost, "/leader", 503},
	} {
		h := (&Server{Metadata: c.m}).Handler()
		for _, method := range []string{http.MethodGet, http.MethodHead} {
			if r := do(h, httptest.NewRequest(method, c.path, nil)); r.StatusCode != c.want {
				t.Errorf("%s %s: %d, want %d", method, c.path, r.StatusCode, c.want)
			}
		}
		if r := do(h, httptest.NewRequest(http.MethodPost, c.path, nil)); r.StatusCode != http.StatusMethodNotAllowed {
			t.Errorf("POST %s: %d", c.path, r.StatusCode)
		}
	}
}

// An election does not keep requests away from a server, which holds them; a leader that
// stays away does.
func TestReadyWhileALeaderIsElected(t *testing.T) {
	t.Parallel()
	m := &member{}
	m.lead(made)
	const timeout = 100 * time.Millisecond
	h := (&Server{Metadata: m, Timeout: timeout}).Handler()
	ready := func() int { return do(h, httptest.NewRequest(http.MethodGet, "/readyz", nil)).StatusCode }
	began := time.Now()
	if got := ready(); got != http.StatusOK {
		t.Fatalf("with a leader: %d", got)
	}
	m.follow("")
	for ready() == http.StatusOK {
		if time.Since(began) > 10*time.Second {
			t.Fatal("still ready, without a leader")
		}
	}
	if took := time.Since(began); took < timeout {
		t.Errorf("not ready %v after the leader was lost", took)
	}
}

// curveChange is a request of Curve's documents, which ignores a body.
const curveChange = servicePath + "?Action=Flatten&Version=1.5&User=ann&File=/v"

func TestAnyMethod(t *testing.T) {
	t.Parallel()
	m := &member{}
	m.lead(made)
	h := (&Server{Metadata: m}).Handler()
	for _, method := range methods {
		r := httptest.NewRequest(method, curveChange, strings.NewReader("Action=DeleteFile&a body is=ignored"))
		expect(t, body(t, do(h, r)), client.OK, "")
	}
	for _, path := range []string{"/SnapshotCloneService/", "//SnapshotCloneService", "//SnapshotCloneService//"} {
		r := httptest.NewRequest(http.MethodGet, makeDir, nil)
		r.URL.Path = path
		expect(t, body(t, do(h, r)), client.OK, "")
	}
	for _, path := range []string{"/", "", "/snapshotcloneservice", "/SnapshotCloneService/x/y", "/.."} {
		r := httptest.NewRequest(http.MethodGet, "/", nil)
		r.URL.Path = path
		if got := do(h, r); got.StatusCode != http.StatusNotFound {
			t.Errorf("%s: %d", path, got.StatusCode)
		}
	}
}

func TestRequestIDs(t *testing.T) {
	t.Parallel()
	m := &member{}
	m.lead(made)
	h := (&Server{Metadata: m}).Handler()
	for id, taken := range map[string]bool{
		exampleUUID: true, "a": true, "A.b_c:d-9": true, strings.Repeat("x", 128): true,
		"": false, strings.Repeat("x", 129): false, "a b": false, `a"b`: false, "a\nb": false, "ü": false,
	} {
		r := httptest.NewRequest(http.MethodGet, makeDir, nil)
		r.Header.Set(headerRequestID, id)
		response := do(h, r)
		got := response.Header.Get(headerRequestID)
		if taken != (got == id) || !taken && !anyUUID.MatchString(got) {
			t.Errorf("%q became %q", id, got)
		}
		expect(t, body(t, response), client.OK, `"RequestId":"`+got+`"`)
	}
}

// An unexpected error is logged with the request ID and not revealed to the client.
func TestInternalError(t *testing.T) {
	t.Parallel()
	for name, do := range map[string]func(context.Context, fsm.Command) (any, error){
		"an error":       func(context.Context, fsm.Command) (any, error) { return nil, errors.New("secret") },
		"a wrong answer": func(context.Context, fsm.Command) (any, error) { return "secret", nil },
	} {
		var log bytes.Buffer
		m := &member{}
		m.lead(do)
		h := (&Server{Metadata: m, Log: slog.New(slog.NewTextHandler(&log, nil))}).Handler()
		r := httptest.NewRequest(http.MethodGet, servicePath+"?Action=CreateSnapshot&Version=1.5&User=ann&File=/v&Name=s", nil)
		r.Header.Set(headerRequestID, "id")
		recorder := httptest.NewRecorder()
		h.ServeHTTP(recorder, r)
		want := `{"Code":"-1","Message":"Internal error.","RequestId":"id"}` + "\n"
		if got := recorder.Body.String(); got != want || recorder.Code != 500 {
			t.Errorf("%s: %d, %s", name, recorder.Code, got)
		}
		if !strings.Contains(log.String(), "request=id") || !strings.Contains(log.String(), "err=") {
			t.Errorf("%s: log %s", name, log.String())
		}
	}
}

func TestConnectionsAreLimited(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		server := runOn(t, &Server{Metadata: &member{}, MaxConns: 1}, memnet.Listen())
		get := func(conn net.Conn) string {
			if _, err := fmt.Fprint(conn, "GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n"); err != nil {
				t.Fatal(err)
			}
			line, err := bufio.NewReader(conn).ReadString('\n')
			if err != nil && !errors.Is(err, io.EOF) {
				return err.Error()
			}
			return line
		}
		dial := func() net.Conn {
			conn, err := memnet.Dial(t.Context(), server.address)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { conn.Close() })
			return conn
		}
		first, second := dial(), dial()
		if line := get(first); !strings.Contains(line, "200 OK") {
			t.Fatalf("first connection: %s", line)
		}
		if err := second.SetReadDeadline(time.Now().Add(400 * time.Millisecond)); err != nil {
			t.Fatal(err)
		}
		if line := get(second); !strings.Contains(line, "timeout") {
			t.Errorf("second connection beside the first: %s", line)
		}
		if err := second.SetReadDeadline(time.Now().Add(time.Second)); err != nil {
			t.Fatal(err)
		}
		if line, err := bufio.NewReader(second).ReadString('\n'); !strings.Contains(line, "200 OK") {
			t.Errorf("second connection once the first is idle: %s, %v", line, err)
		}
	})
}

func TestHeadersAreLimited(t *testing.T) {
	t.Parallel()
	server := run(t, &Server{Metadata: &member{}})
	r, err := http.NewRequest(http.MethodGet, "http://"+server.address+"/healthz", nil)
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("X", strings.Repeat("x", 2*maxHeaderBytes))
	response, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(r)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusRequestHeaderFieldsTooLarge {
		t.Errorf("status %d", response.StatusCode)
	}
}

// The server disconnects clients that are idle or send their header too slowly.
func TestSlowClients(t *testing.T) {
	for said, limit := range map[string]time.Duration{
		"":                                      headerTimeout,
		"GET /healthz HTTP/1.1\r\nHost: x\r\nX": headerTimeout,
		"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n":                                                               idleTimeout,
		"POST /healthz HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\nbody":                                     slack,
		"POST /api/Clone HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nContent-Length: 9\r\n\r\nbody": defaultTimeout + 2*slack,
	} {
		synctest.Test(t, func(t *testing.T) {
			here, there := net.Pipe()
			l := &pipeListener{conns: make(chan net.Conn, 1)}
			l.conns <- here
			ctx, stop := context.WithCancel(t.Context())
			ended := make(chan error)
			go func() { ended <- (&Server{Metadata: &member{}}).Run(ctx, l) }()
			began := time.Now()
			if _, err := there.Write([]byte(said)); err != nil {
				t.Fatal(err)
			}
			if _, err := io.Copy(io.Discard, there); err != nil {
				t.Error(err)
			}
			if took := time.Since(began); took > limit+time.Second || took < limit-time.Second {
				t.Errorf("%q: hung up after %v, want %v", said, took, limit)
			}
			stop()
			if err := <-ended; err != nil {
				t.Error(err)
			}
		})
	}
}

// pipeListener accepts the connections sent on conns until it is closed.
type pipeListener struct{ conns chan net.Conn }

func (l *pipeListener) Accept() (net.Conn, error) {
	if conn, ok := <-l.conns; ok {
		return conn, nil
	}
	return nil, net.ErrClosed
}

func (l *pipeListener) Addr() net.Addr { return &net.UnixAddr{Name: "pipe"} }
func (l *pipeListener) Close() error   { close(l.conns); return nil }

// A listener that fails ends Run.
func TestListenerFails(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l.Close()
	if err := (&Server{Metadata: &member{}}).Run(t.Context(), l); !errors.Is(err, net.ErrClosed) {
		t.Errorf("Run: %v", err)
	}
}
