package integration

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/internal/balancer"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// replyWithAddress is a fake server that tells which one it is.
func replyWithAddress(w http.ResponseWriter, r *http.Request) {
	fmt.Fprint(w, r.Context().Value(http.LocalAddrContextKey))
}

// A heldRequest is a fake server that answers a request for /held only when the test allows it.
type heldRequest struct {
	arrived chan struct{}
	release func()
	serve   http.HandlerFunc
}

func holdRequest() heldRequest {
	arrived, released := make(chan struct{}, 1), make(chan struct{})
	serve := func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/held" {
			arrived <- struct{}{}
			select {
			case <-released:
			case <-r.Context().Done():
			}
		}
		replyWithAddress(w, r)
	}
	return heldRequest{arrived, sync.OnceFunc(func() { close(released) }), serve}
}

// begin sends the request, and returns its connection once a server holds it.
func (h heldRequest) begin(f *front) *net.TCPConn {
	f.t.Helper()
	conn := f.dial()
	fmt.Fprint(conn, rawRequest{line: "GET /held"}.text())
	select {
	case <-h.arrived:
	case <-f.ctx.Done():
		f.t.Fatal("the request has reached no server")
	}
	return conn
}

// A client half closes after its request, as nc -N does. The server may still execute that request, so the balancer must
// not answer with a result or a final refusal of its own.
func TestBalancerClaimsNoOutcomeAfterAHalfClose(t *testing.T) {
	eachBalancer(t, func(t *testing.T, kind balancer.Kind) {
		if kind == balancer.Caddy && !kind.AtLeast(t, 2, 11) {
			t.Skip("this version sends status 200 without a body, as the manual says")
		}
		held := holdRequest()
		conn := held.begin(fakeServers{serve: held.serve}.startBehind(t, kind))
		if err := conn.CloseWrite(); err != nil {
			t.Fatal(err)
		}

		const clientClosedRequest = 499
		response, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil || response.StatusCode == clientClosedRequest {
			return
		}
		if response.StatusCode != http.StatusServiceUnavailable {
			t.Errorf("the status is %s", response.Status)
		}
		checkRetryable(t, response)
	})
}

// A reload adds a server and removes another. A running request finishes, and new ones follow the new list.
func TestBalancerReloads(t *testing.T) {
	eachBalancer(t, func(t *testing.T, kind balancer.Kind) {
		held := holdRequest()
		front := fakeServers{count: 5, serve: held.serve}.startServers(t, kind)
		all := front.setup.Servers
		front.setup.Servers = all[:4]
		service := launchBalancerService(t, front.setup, front.log)
		running := held.begin(front)

		service.Reload(all)
		front.awaitReplies(all)
		service.Reload(all[:3])
		front.awaitReplies(all[:3])

		held.release()
		if response := front.receive(running); response.StatusCode != http.StatusOK || len(held.arrived) > 0 {
			t.Errorf("the running request has got %s after %d further copies", response.Status, len(held.arrived))
		}
	})
}

// awaitReplies waits until a series of requests gets replies from exactly these servers. No request may fail.
func (f *front) awaitReplies(servers []string) {
	f.t.Helper()
	err := wait(f.ctx, fmt.Sprint("replies from ", servers), func() (bool, error) {
		replied := make(map[string]bool)
		for range 2 * len(f.servers) {
			status, body, err := f.get(f.ctx, "/")
			if status != http.StatusOK {
				return false, fmt.Errorf("status %d: %s, %w", status, body, err)
			}
			replied[body] = true
		}

		for _, server := range servers {
			if !replied[server] {
				return false, nil
			}
		}
		return len(replied) == len(servers), nil
	})
	if err != nil {
		f.t.Fatal(err)
	}
}

// After a soft stop, which a reload with -sf also causes, HAProxy still repeats a request whose server dies.
func TestHAProxyRepeatsDuringASoftStop(t *testing.T) {
	t.Parallel()
	var log copyLog
	held := holdRequest()
	front := fakeServers{serve: func(w http.ResponseWriter, r *http.Request) {
		if log.add(r) == 1 {
			held.serve(w, r)
			panic(http.ErrAbortHandler)
		}
	}}.startServers(t, balancer.HAProxy)
	process := launchBalancer(t, front.setup, front.log)
	running := held.begin(front)

	if err := process.Signal(syscall.SIGUSR1); err != nil {
		t.Fatal(err)
	}
	front.awaitClosedListener()

	held.release()
	if response := front.receive(running); response.StatusCode != http.StatusOK {
		t.Errorf("the running request has got %s", response.Status)
	}
}

func (f *front) awaitClosedListener() {
	f.t.Helper()
	err := wait(f.ctx, "the balancer to close its listener", func() (bool, error) {
		conn, err := net.Dial("tcp", f.address)
		if err != nil {
			return true, nil
		}
		return false, conn.Close()
	})
	if err != nil {
		f.t.Fatal(err)
	}
}

// A client connects long before it sends its request. It would take any reply that is already waiting for its own.
func TestHAProxySendsNoReplyToASilentClient(t *testing.T) {
	t.Parallel()
	conn := fakeServers{}.startBehind(t, balancer.HAProxy).dial()
	if reply, err := io.ReadAll(conn); len(reply) > 0 || err != nil {
		t.Errorf("the client got %q, %v", reply, err)
	}
}

// stall is longer than the balancers need to find a dead machine, and than HAProxy waits for a request's headers.
const stall = 6 * time.Second

// A stalledServer is a fake server that fails its health checks while it stalls.
type stalledServer struct{ stalled atomic.Bool }

func (s *stalledServer) health(w http.ResponseWriter, _ *http.Request) {
	if s.stalled.Load() {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
}

func (s *stalledServer) stall() {
	s.stalled.Store(true)
	time.Sleep(stall)
	s.stalled.Store(false)
}

// Connections outlast a pause of a few seconds.
func TestBalancerKeepsConnections(t *testing.T) {
	tier.Long(t) // takes six seconds
	eachBalancer(t, func(t *testing.T, kind balancer.Kind) {
		var pauses sync.WaitGroup // they mostly sleep, so they need no turn among the parallel tests
		for name, test := range map[string]func(*testing.T, balancer.Kind){
			"idle": testIdleConnection, "slow body": testSlowBody, "download": testStalledDownload, "upload": testHeldUpload,
		} {
			pauses.Go(func() { t.Run(name, func(t *testing.T) { test(t, kind) }) })
		}
		pauses.Wait()
	})
}

func testIdleConnection(t *testing.T, kind balancer.Kind) {
	front := fakeServers{}.startBehind(t, kind)
	conn := front.dial()
	fmt.Fprint(conn, rawRequest{line: "GET /"}.text())
	front.receive(conn)

	time.Sleep(stall)
	fmt.Fprint(conn, rawRequest{line: "GET /"}.text())
	if response := front.receive(conn); response.StatusCode != http.StatusOK {
		t.Errorf("the second request has got %s", response.Status)
	}
}

func testSlowBody(t *testing.T, kind balancer.Kind) {
	var log copyLog
	front := fakeServers{serve: func(_ http.ResponseWriter, r *http.Request) { log.add(r) }}.startBehind(t, kind)
	request := rawRequest{line: "POST /api/DeleteFile", body: "File=/volume"}
	conn := front.dial()
	fmt.Fprint(conn, strings.TrimSuffix(request.text(), "ume"))

	time.Sleep(stall)
	fmt.Fprint(conn, "ume")
	response := front.receive(conn)
	if copies := log.take(); response.StatusCode != http.StatusOK || len(copies) != 1 || copies[0].body != request.body {
		t.Errorf("%s after the copies %v", response.Status, copies)
	}
}

func testStalledDownload(t *testing.T, kind balancer.Kind) {
	var server stalledServer
	front := fakeServers{health: server.health, serve: func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, "first, ")
		_ = http.NewResponseController(w).Flush() // the client reports a failure
		server.stall()
		fmt.Fprint(w, "second")
	}}.startBehind(t, kind)

	if _, body, err := front.get(front.ctx, "/data/snapshots/1"); body != "first, second" || err != nil {
		t.Errorf("the download is %q, %v", body, err)
	}
}

// The server reads nothing of a WebSocket for a while, so its TCP window closes.
func testHeldUpload(t *testing.T, kind balancer.Kind) {
	const size = 64 << 20 // far more than the sockets hold
	var server stalledServer
	front := fakeServers{health: server.health, serve: func(w http.ResponseWriter, r *http.Request) {
		conn, err := acceptWebSocket(w, r)
		if err != nil {
			return
		}
		defer conn.Close()
		server.stall()
		received, _ := io.CopyN(io.Discard, conn, size) // the client compares the number
		fmt.Fprint(conn, received)
	}}.startBehind(t, kind)

	socket := front.openWebSocket("/data/nbd")
	if _, err := socket.Write(make([]byte, size)); err != nil {
		t.Fatal(err)
	}
	if received, err := io.ReadAll(socket); string(received) != fmt.Sprint(size) {
		t.Errorf("the server has received %q bytes, %v", received, err)
	}
}

// Each address of LOCALSNAP_BIND serves the API, and only with TLS.
func TestHAProxyServesTwoAddresses(t *testing.T) {
	need(t, "curl")
	t.Parallel()
	dir := t.TempDir()
	writeOwnCertificate(t, dir, "localhost")
	if _, err := run(t.Context(), dir, "sh", "-c", "cat fullchain.pem privkey.pem >api.pem"); err != nil {
		t.Fatal(err)
	}
	front := fakeServers{adjust: func(s *balancer.Setup) {
		s.Certificate = filepath.Join(dir, "api.pem")
		s.Variables = map[string]string{"LOCALSNAP_BIND": s.Listen + "," + strings.Replace(s.Listen, ".1:", ".2:", 1)}
	}}.startBehind(t, balancer.HAProxy)
	_, port, _ := net.SplitHostPort(front.address) // the balancer listens there

	for _, host := range []string{"127.0.0.1", "127.0.0.2"} {
		for range 10 { // two listeners at one address would take turns
			resolve := fmt.Sprintf("localhost:%s:%s", port, host)
			if _, err := run(front.ctx, dir, "curl", "-fsS", "--cacert", "fullchain.pem", "--resolve", resolve, "https://localhost:"+port); err != nil {
				t.Fatal(err)
			}
			if _, err := run(front.ctx, dir, "curl", "-fsS", "http://"+host+":"+port); err == nil {
				t.Fatalf("%s serves a request without TLS", host)
			}
		}
	}
}
