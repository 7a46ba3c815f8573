package integration

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/internal/balancer"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/phrase"
)

// A receivedCopy is one copy of a request, as a server has got it.
type receivedCopy struct{ server, stamp, key, requestID, body string }

// copyLog has the copies that the fake servers have received.
type copyLog struct {
	mu     sync.Mutex
	copies []receivedCopy
}

// add records a copy, and returns the number of copies so far.
func (l *copyLog) add(r *http.Request) int {
	body, _ := io.ReadAll(r.Body) // the test compares it
	l.mu.Lock()
	defer l.mu.Unlock()
	l.copies = append(l.copies, receivedCopy{
		server:    fmt.Sprint(r.Context().Value(http.LocalAddrContextKey)),
		stamp:     strings.Join(r.Header.Values("Localsnap-Balancer-Repeats"), ","),
		key:       strings.Join(r.Header.Values("Idempotency-Key"), ","),
		requestID: r.Header.Get("X-Request-Id"),
		body:      string(body),
	})
	return len(l.copies)
}

func (l *copyLog) take() []receivedCopy {
	l.mu.Lock()
	defer l.mu.Unlock()
	copies := l.copies
	l.copies = nil
	return copies
}

// dropFirst is a server that closes the connection after the first copy of a request, and answers later ones.
func (l *copyLog) dropFirst(_ http.ResponseWriter, r *http.Request) {
	if l.add(r) == 1 {
		panic(http.ErrAbortHandler)
	}
}

// A rawRequest is sent exactly as it is written.
type rawRequest struct {
	line    string // the method and the target
	host    string // by default localhost
	header  string // complete lines
	body    string
	chunked bool
}

func (r rawRequest) String() string {
	return fmt.Sprintf("%.60s %q with %d bytes (chunked: %t)", r.line, r.header, len(r.body), r.chunked)
}

// text returns the bytes of the request.
func (r rawRequest) text() string {
	head := r.line + " HTTP/1.1\r\nHost: " + cmp.Or(r.host, "localhost") + "\r\n" + r.header
	switch {
	case r.chunked:
		return fmt.Sprintf("%sTransfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n", head, len(r.body), r.body)
	case r.body != "":
		return fmt.Sprintf("%sContent-Length: %d\r\n\r\n%s", head, len(r.body), r.body)
	}
	return head + "\r\n"
}

// dial connects to the balancer until the test ends.
func (f *front) dial() *net.TCPConn {
	f.t.Helper()
	conn, err := net.Dial("tcp", f.address)
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() { conn.Close() })

	deadline, _ := f.ctx.Deadline()
	if err := conn.SetDeadline(deadline); err != nil {
		f.t.Fatal(err)
	}
	return conn.(*net.TCPConn)
}

// send sends a request on a new connection.
func (f *front) send(request rawRequest) *http.Response {
	f.t.Helper()
	conn := f.dial()
	fmt.Fprint(conn, request.text()) // the balancer may reply before it has read everything
	return f.receive(conn)
}

func (f *front) receive(conn net.Conn) *http.Response {
	f.t.Helper()
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		f.t.Fatal(err)
	}
	return response
}

// The first server that receives a request dies without a reply. The balancer either stamps the request and repeats it
// whole at another server, or does neither.
func TestBalancerRepeatsExactlyTheStampedRequests(t *testing.T) {
	const curve, forged = "/SnapshotCloneService?Action=DeleteFile&File=", "Localsnap-Balancer-Repeats: mine\r\n"
	eachBalancer(t, func(t *testing.T, kind balancer.Kind) {
		bodies := kind.RepeatsBodies(t)
		longBodies := bodies && kind != balancer.HAProxy

		for _, c := range []struct {
			rawRequest
			key      string // the client's own
			repeated bool
		}{
			{rawRequest{line: "GET " + curve + "/v"}, "", true},
			{rawRequest{line: "POST " + curve + "/数据"}, "", true},
			{rawRequest{line: "GET " + curve + strings.Repeat("%2F", 10_000)}, "", true},
			{rawRequest{line: "GET " + curve + "/v", header: forged + "X-Request-Id: mine\r\nidempotency-key: mine\r\n"}, "mine", true},
			{rawRequest{line: "POST /api/RemoveServer?ID=m1", header: "Content-Length: 0\r\n"}, "", true},
			{rawRequest{line: "GET /data/snapshots/1"}, "", true},
			{rawRequest{line: "GET " + curve + "/v", body: "ignored"}, "", bodies},
			{rawRequest{line: "GET " + curve + "/v", body: "{unknown}", chunked: true}, "", bodies},
			{rawRequest{line: "POST /do/rollback", header: forged, body: "File={http.request.host}"}, "", bodies},
			{rawRequest{line: "POST /api/Clone", body: strings.Repeat("v", 46_000)}, "", bodies},
			{rawRequest{line: "POST /api/Clone", body: "File=/v", chunked: true}, "", bodies},
			{rawRequest{line: "POST /api/Clone", header: forged, body: strings.Repeat("v", 60_000)}, "", longBodies},
			{rawRequest{line: "POST /api/Clone?File=" + strings.Repeat("v", 30_000), body: strings.Repeat("v", 30_000)}, "", longBodies},
			{rawRequest{line: "POST /api/Clone", body: strings.Repeat("v", 200_000), chunked: true}, "", longBodies},
		} {
			t.Run("", func(t *testing.T) { // with new servers, because a balancer avoids those that have just failed
				var log copyLog
				response := fakeServers{serve: log.dropFirst}.startBehind(t, kind).send(c.rawRequest)
				copies := log.take()

				if !c.repeated {
					checkRetryable(t, response)
					if len(copies) != 1 || copies[0].stamp != "" || copies[0].key != "" {
						t.Errorf("%v: the copies are %.60v", c.rawRequest, copies)
					}
					return
				}
				if response.StatusCode != http.StatusOK || len(copies) != 2 {
					t.Fatalf("%v: %s after %d copies", c.rawRequest, response.Status, len(copies))
				}
				checkRepeat(t, c.rawRequest, c.key, copies[0], copies[1])
			})
		}
	})
}

// checkRepeat checks two copies of a request. key is the client's own, or "".
func checkRepeat(t *testing.T, request rawRequest, key string, first, second receivedCopy) {
	t.Helper()
	if first.server == second.server || second.body != request.body {
		t.Errorf("%v: the second copy is %.60v", request, second)
	}

	clientsValues := []string{"", "true", "mine", first.requestID}
	if slices.Contains(clientsValues, first.stamp) || strings.Contains(first.stamp, ",") || second.stamp != first.stamp {
		t.Errorf("%v: the stamps are %q and %q", request, first.stamp, second.stamp)
	}

	rightKey := first.key == key
	if key == "" {
		rightKey = phrase.IsAutomaticKey(first.key)
	}
	if !rightKey || second.key != first.key {
		t.Errorf("%v: the keys are %q and %q", request, first.key, second.key)
	}
}

// Equal requests on one connection get different stamps and keys. The servers would otherwise skip the second change.
func TestBalancerStampsEachRequestAnew(t *testing.T) {
	eachBalancer(t, func(t *testing.T, kind balancer.Kind) {
		var log copyLog
		front := fakeServers{serve: func(_ http.ResponseWriter, r *http.Request) { log.add(r) }}.startBehind(t, kind)
		conn := front.dial()
		for _, header := range []string{"X-Request-Id: same\r\n", "X-Request-Id: same\r\n", "Localsnap-Idempotency-Key: k\r\n"} {
			fmt.Fprint(conn, rawRequest{line: "GET /", header: header}.text())
			front.receive(conn)
		}

		copies := log.take()
		if len(copies) != 3 || copies[0].stamp == copies[1].stamp || copies[0].key == copies[1].key {
			t.Fatalf("the copies are %v", copies)
		}
		if copies[2].key != "" {
			t.Errorf("a request with a key in the servers' own header has got the second key %s", copies[2].key)
		}
	})
}

// A server that has no peers hands each request back once, and answers its next copy. So the balancer needs more
// attempts than it has servers, also when all of them have just failed.
func TestBalancerReturnsToAServer(t *testing.T) {
	eachBalancer(t, func(t *testing.T, kind balancer.Kind) {
		var seen sync.Map
		front := fakeServers{count: 7, serve: func(_ http.ResponseWriter, r *http.Request) {
			copy := fmt.Sprint(r.Context().Value(http.LocalAddrContextKey), r.Header.Get("Localsnap-Balancer-Repeats"))
			if _, again := seen.LoadOrStore(copy, true); !again {
				panic(http.ErrAbortHandler)
			}
		}}.startBehind(t, kind)

		for range 3 {
			if status, body, err := front.get(front.ctx, "/api/ListFile"); status != http.StatusOK {
				t.Errorf("status %d: %s, %v", status, body, err)
			}
		}
	})
}

// One server hands back all requests, but stays ready. It would hold a second copy, so each one must go elsewhere,
// also under load and on connections that the balancer reuses.
func TestBalancerAvoidsTheServerThatHandedBack(t *testing.T) {
	eachBalancer(t, func(t *testing.T, kind balancer.Kind) {
		var cutOff, stamps sync.Map
		front := fakeServers{serve: func(w http.ResponseWriter, r *http.Request) {
			server := r.Context().Value(http.LocalAddrContextKey).(net.Addr).String()
			if _, is := cutOff.Load(server); !is {
				fmt.Fprint(w, server)
				return
			}
			if _, again := stamps.LoadOrStore(r.Header.Get("Localsnap-Balancer-Repeats"), true); again {
				t.Error("the server has got a second copy")
			}
			panic(http.ErrAbortHandler)
		}}.startBehind(t, kind)
		front.awaitAllServers()

		var clients sync.WaitGroup
		for range 8 {
			conn := front.dial()
			clients.Go(func() {
				replies := bufio.NewReader(conn)
				for i := range 30 {
					if i == 10 {
						cutOff.Store(front.servers[0].Listener.Addr().String(), true)
					}
					fmt.Fprint(conn, rawRequest{line: "GET /"}.text())
					response, err := http.ReadResponse(replies, nil)
					if err != nil || response.StatusCode != http.StatusOK {
						t.Errorf("%+v, %v", response, err)
						return
					}
					response.Body.Close()
				}
			})
		}
		clients.Wait()
	})
}

// A server freezes after it has received a request.
func TestBalancerRepeatsAfterSilence(t *testing.T) {
	tier.Long(t) // takes twelve seconds
	eachBalancer(t, func(t *testing.T, kind balancer.Kind) {
		var log copyLog
		front := fakeServers{serve: func(_ http.ResponseWriter, r *http.Request) {
			if log.add(r) == 1 {
				<-r.Context().Done()
			}
		}}.startBehind(t, kind)

		began := time.Now()
		status, body, err := front.get(front.ctx, "/api/ListFile")
		if took := time.Since(began); status != http.StatusOK || took > 30*time.Second {
			t.Errorf("status %d after %v: %s, %v", status, took, body, err)
		}
	})
}

// A server that replies with code -4 has already used the request's deadline.
func TestBalancerRepeatsNoAnsweredRequest(t *testing.T) {
	eachBalancer(t, func(t *testing.T, kind balancer.Kind) {
		for _, want := range []int{http.StatusBadRequest, http.StatusInternalServerError, http.StatusServiceUnavailable} {
			var log copyLog
			front := fakeServers{serve: func(w http.ResponseWriter, r *http.Request) {
				log.add(r)
				w.WriteHeader(want)
			}}.startBehind(t, kind)

			status := front.send(rawRequest{line: "GET /api/ListFile"}).StatusCode
			if copies := log.take(); status != want || len(copies) != 1 {
				t.Errorf("status %d became %d after %d copies", want, status, len(copies))
			}
		}
	})
}

func TestBalancerStopsRepeating(t *testing.T) {
	eachBalancer(t, func(t *testing.T, kind balancer.Kind) {
		front := fakeServers{serve: func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }}.startBehind(t, kind)
		checkRetryable(t, front.send(rawRequest{line: "GET /index.html"}))
	})
}
