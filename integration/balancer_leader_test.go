package integration

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/integration/internal/balancer"
	"github.com/localsnap/localsnap/internal/timebudget"
)

// needCheckVariables skips a test unless HAProxy can store values from the reply to a health check.
func needCheckVariables(t *testing.T) {
	t.Helper()
	if !balancer.HAProxy.AtLeast(t, 2, 6) {
		t.Skip("older versions learn nothing from a health check")
	}
}

// HAProxy sends each request straight to the leader, and follows it after a freeze and after a kill.
func TestHAProxyPrefersTheLeader(t *testing.T) {
	t.Parallel()
	needCheckVariables(t)
	ctx, r := testContext(t, 2*time.Minute), startRoles(t)
	address := r.startBalancer()
	first := r.awaitPreferredLeader(ctx, address)

	// The former leader wakes up after its successor's election, and may still claim its old term.
	signal := func(s syscall.Signal) {
		if err := r.servers[first].Signal(s); err != nil {
			t.Fatal(err)
		}
	}
	signal(syscall.SIGSTOP)
	r.await(ctx, "HAProxy to notice the freeze", func() (bool, error) {
		log, err := os.ReadFile(r.balancerLog())
		return strings.Contains(string(log), fmt.Sprintf("Server servers/s%d is DOWN", first+1)), err
	})
	signal(syscall.SIGCONT)
	second := r.awaitPreferredLeader(ctx, address)

	r.servers[second].Kill()
	r.awaitPreferredLeader(ctx, address)
}

// awaitPreferredLeader returns the leader once HAProxy has sent it more requests in a row than round robin would.
func (r *roles) awaitPreferredLeader(ctx context.Context, address string) (leader int) {
	r.t.Helper()
	streak := 0
	r.await(ctx, "HAProxy to prefer the leader", func() (bool, error) {
		leader = r.leader(ctx)
		streak++
		if r.nextServer(ctx, address) != fmt.Sprint("s", leader+1) {
			streak = 0
		}
		return streak == 2*apiServers, nil
	})
	return leader
}

// nextServer sends a request through HAProxy, and returns the label of the server that has answered it.
func (r *roles) nextServer(ctx context.Context, address string) (label string) {
	r.t.Helper()
	path := "/healthz?" + uuid.NewString()
	response, err := http.Get("http://" + address + path)
	if err != nil {
		r.t.Fatal(err)
	}
	response.Body.Close()

	line := regexp.MustCompile(` \w+/(\S+) .*` + regexp.QuoteMeta(path))
	r.await(ctx, "the request in HAProxy's log", func() (bool, error) {
		log, err := os.ReadFile(r.balancerLog())
		if match := line.FindSubmatch(log); match != nil {
			label = string(match[1])
		}
		return label != "", err
	})
	return label
}

// HAProxy uses the other servers if the preferred one hands a request back, drains or dies.
func TestHAProxyLeavesThePreferredServer(t *testing.T) {
	t.Parallel()
	needCheckVariables(t)
	var preferred atomic.Pointer[string]
	preferred.Store(new(""))
	var handsBack, drains atomic.Bool
	var copies atomic.Int64 // that the preferred server has handed back
	isPreferred := func(r *http.Request) bool {
		return fmt.Sprint(r.Context().Value(http.LocalAddrContextKey)) == *preferred.Load()
	}
	front := fakeServers{
		serve: func(w http.ResponseWriter, r *http.Request) {
			if handsBack.Load() && isPreferred(r) {
				copies.Add(1)
				panic(http.ErrAbortHandler)
			}
			replyWithAddress(w, r)
		},
		health: func(w http.ResponseWriter, r *http.Request) {
			switch {
			case !isPreferred(r): // it names no server, like one of 0.13.0
			case drains.Load():
				w.Header().Set("Localsnap-Prefer", "none")
				w.WriteHeader(http.StatusNotFound)
			default:
				w.Header().Set("Localsnap-Prefer", r.Header.Get("Localsnap-Checked"))
			}
		},
	}.startBehind(t, balancer.HAProxy)
	addresses := front.setup.Servers
	front.awaitAllServers()

	preferred.Store(&addresses[1])
	front.awaitOnly(addresses[1])

	handsBack.Store(true)
	const requests = 10
	if got := front.repliers(requests); got[addresses[1]] || copies.Load() != requests {
		t.Errorf("%d requests have reached the preferred server %d times, and %v have replied", requests, copies.Load(), got)
	}
	handsBack.Store(false)

	drains.Store(true)
	front.awaitOnly(addresses[0], addresses[2])
	drains.Store(false)
	front.awaitOnly(addresses[1])

	front.servers[1].Close()
	front.awaitOnly(addresses[0], addresses[2])
}

// A burst that three servers could share must not exceed the limit of the preferred one.
func TestHAProxyQueuesABurst(t *testing.T) {
	t.Parallel()
	const burst = timebudget.MaxRequests + 100
	var held atomic.Int64
	released := make(chan struct{})
	front := fakeServers{count: 1, serve: func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/held" {
			held.Add(1)
			<-released
		}
	}}.startBehind(t, balancer.HAProxy)
	release := sync.OnceFunc(func() { close(released) })
	defer release()

	var conns []net.Conn
	for i := range burst {
		conns = append(conns, front.dial())
		fmt.Fprint(conns[i], rawRequest{line: "GET /held"}.text())
		if i%16 == 0 { // a stream does not queue, so it paces the handshakes
			front.receiveStream()
		}
	}
	if err := wait(front.ctx, "room beyond the long waits", func() (bool, error) { return held.Load() > timebudget.MaxLongWaits, nil }); err != nil {
		t.Fatal(err)
	}
	front.receiveStream()
	if n := held.Load(); n >= timebudget.MaxRequests {
		t.Errorf("the server has %d requests at once", n)
	}

	// A node's check of its own balancer overtakes the queue.
	checked := make(chan error, 1)
	go func() {
		_, _, err := front.get(front.ctx, "/readyz")
		checked <- err
	}()
	for ended := 0; len(checked) == 0; ended++ {
		if ended == burst-timebudget.MaxRequests {
			t.Fatal("the check waits behind the burst")
		}
		released <- struct{}{}
		front.receiveStream()
	}
	if err := <-checked; err != nil {
		t.Error(err)
	}

	release()
	for _, conn := range conns {
		if status := front.receive(conn).StatusCode; status != http.StatusOK {
			t.Fatalf("a request of the burst has got status %d", status)
		}
	}
}

func (f *front) receiveStream() {
	f.t.Helper()
	if status, body, err := f.get(f.ctx, "/data/snapshots/1"); status != http.StatusOK {
		f.t.Fatalf("status %d: %s, %v", status, body, err)
	}
}

// repliers sends requests that must succeed, and returns the addresses of the servers that have answered them.
func (f *front) repliers(requests int) map[string]bool {
	f.t.Helper()
	replied := make(map[string]bool)
	for range requests {
		status, body, err := f.get(f.ctx, "/")
		if status != http.StatusOK {
			f.t.Fatalf("status %d: %s, %v", status, body, err)
		}
		replied[body] = true
	}
	return replied
}

// awaitOnly waits until exactly the servers at some addresses answer a series of requests.
func (f *front) awaitOnly(addresses ...string) {
	f.t.Helper()
	err := wait(f.ctx, fmt.Sprint("replies only from ", addresses), func() (bool, error) {
		replied := f.repliers(2 * apiServers)
		all := len(replied) == len(addresses)
		for _, address := range addresses {
			all = all && replied[address]
		}
		return all, nil
	})
	if err != nil {
		f.t.Fatal(err)
	}
}
