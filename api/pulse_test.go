package api

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/api/internal/pulse"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
	"github.com/localsnap/localsnap/internal/phrase"
	"github.com/localsnap/localsnap/internal/timebudget"
)

// A trio is three running servers with one state, in virtual time. Server 0 leads.
type trio struct {
	t         *testing.T
	world     *world
	addresses []string

	mu    sync.Mutex
	cuts  map[[2]int]error      // the errors of dials, by the numbers of the dialing server and of its target
	conns map[[2]int][]net.Conn // likewise
	do    func(context.Context, fsm.Command) (any, error)
}

// A trioMember is the Metadata of one server of a trio.
type trioMember struct {
	*world
	trio   *trio
	number int
}

func (m trioMember) Leader() (string, bool, bool) { return m.trio.addresses[0], m.number == 0, true }
func (m trioMember) Self() cluster.Server         { return m.Servers()[m.number] }

func (m trioMember) Servers() (servers []cluster.Server) {
	for i, address := range m.trio.addresses {
		servers = append(servers, cluster.Server{ID: strconv.Itoa(i), API: address})
	}
	return servers
}

func (m trioMember) Do(ctx context.Context, c fsm.Command) (any, error) {
	m.trio.mu.Lock()
	do := m.trio.do
	m.trio.mu.Unlock()
	return do(ctx, c)
}

func newTrio(t *testing.T, format uint64) *trio {
	c := &trio{t: t, world: newWorldOfFormat(t, format, func(*fsm.Settings) {}), cuts: map[[2]int]error{}, conns: map[[2]int][]net.Conn{}}
	c.do = c.world.Do
	listeners := []net.Listener{memnet.Listen(), memnet.Listen(), memnet.Listen()}
	for _, l := range listeners {
		c.addresses = append(c.addresses, l.Addr().String())
	}

	for i, l := range listeners {
		dial := func(ctx context.Context, address string) (net.Conn, error) { return c.dial(ctx, i, address) }
		runOn(t, &Server{Metadata: trioMember{c.world, c, i}, Dial: dial}, l)
	}
	pass(timebudget.PulseTimeout)
	return c
}

// pass lets virtual time pass.
func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func (c *trio) dial(ctx context.Context, from int, address string) (net.Conn, error) {
	link := [2]int{from, slices.Index(c.addresses, address)}
	c.mu.Lock()
	if c.cuts[link] == errDropped {
		c.mu.Unlock()
		<-ctx.Done()
		return nil, ctx.Err()
	}
	defer c.mu.Unlock()
	if err := c.cuts[link]; err != nil {
		return nil, &net.OpError{Op: "dial", Err: err}
	}

	conn, err := memnet.Dial(ctx, address)
	if err == nil {
		c.conns[link] = append(c.conns[link], conn)
	}
	return conn, err
}

// cut keeps one server from reaching the API of others, until heal.
func (c *trio) cut(from int, targets ...int) { c.cutWith(syscall.ECONNREFUSED, from, targets...) }

// errDropped makes the dials of cutWith hang.
var errDropped = errors.New("a firewall drops the packets")

// cutWith is like cut, with the error of each dial.
func (c *trio) cutWith(err error, from int, targets ...int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, to := range targets {
		c.cuts[[2]int{from, to}] = err
		for _, conn := range c.conns[[2]int{from, to}] {
			conn.Close()
		}
	}
}

func (c *trio) heal() {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.cuts)
}

// onCommand replaces the leader's execution of commands.
func (c *trio) onCommand(do func(context.Context, fsm.Command) (any, error)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.do = do
}

// dropReceipts lets more than an hour pass on the cluster clock.
func (c *trio) dropReceipts() {
	var clock uint64
	c.world.fsm.View(func(s *fsm.State) error { clock = s.Clock(); return nil })
	c.world.must(c.t, fsm.Tick{Clock: clock + uint64(2*time.Hour/time.Microsecond)})
}

func (c *trio) connect(server int) net.Conn {
	conn, err := memnet.Dial(c.t.Context(), c.addresses[server])
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { conn.Close() })
	return conn
}

// closedWithoutReply stands for the reply to a request that a server has handed back.
const closedWithoutReply = "no reply"

// exchange sends a POST with some header lines, and returns the reply's body or closedWithoutReply.
func exchange(conn net.Conn, target string, headers ...string) string {
	lines := append([]string{"POST " + target + " HTTP/1.1", "Host: localhost"}, headers...)
	fmt.Fprint(conn, strings.Join(lines, "\r\n"), "\r\n\r\n")
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return closedWithoutReply
	}

	text, _ := io.ReadAll(response.Body)
	return string(text)
}

// stamped returns the headers that a load balancer adds to a request.
func stamped(id string) []string {
	return []string{headerBalancerRepeats + ": " + id, headerIdempotencyKey + ": " + phrase.AutomaticKeyPrefix + id}
}

func (c *trio) get(server int, path string) (status int, text string) {
	conn := c.connect(server)
	fmt.Fprintf(conn, "GET %s HTTP/1.1\r\nHost: localhost\r\n\r\n", path)
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		c.t.Fatal(err)
	}
	return response.StatusCode, body(c.t, response)
}

func TestCutOffServerHandsRequestsBack(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, fsm.Format)
		c.cut(1, 0)

		began := time.Now()
		if reply := exchange(c.connect(1), makeDir, stamped("a")...); reply != closedWithoutReply || time.Since(began) > 2*timebudget.PulseTimeout {
			t.Errorf("after %v: %s", time.Since(began), reply)
		}
		if status, _ := c.get(1, "/readyz"); status != http.StatusOK {
			t.Errorf("the server is unready after %v", time.Since(began))
		}
		if _, metrics := c.get(1, "/metrics"); !strings.Contains(metrics, "localsnap_api_handed_back_requests_total 1") {
			t.Errorf("the metrics are\n%s", metrics)
		}

		// No balancer would repeat this request, so it gets a reply.
		expect(t, exchange(c.connect(1), makeDir), client.Stopped, "cannot reach its API at "+c.addresses[0])
		if status, _ := c.get(1, "/readyz"); status != http.StatusServiceUnavailable {
			t.Errorf("the server is still ready after %v", time.Since(began))
		}

		c.heal()
		pass(timebudget.PulsePeriod)
		expect(t, exchange(c.connect(1), makeDir, stamped("a")...), client.OK, "")
	})
}

func TestLeaderWithABlockedPortIsNamed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, fsm.Format)
		c.cut(1, 0)
		c.cut(2, 0)
		expect(t, exchange(c.connect(1), makeDir, stamped("a")...), client.Stopped, "check the firewall")
	})
}

func TestSlowLeaderIsNotBlamedOnAFirewall(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, fsm.Format)
		c.cutWith(context.DeadlineExceeded, 1, 0)

		reply := exchange(c.connect(1), makeDir)
		expect(t, reply, client.Stopped, "check the CPU load")
		if strings.Contains(reply, "firewall") {
			t.Error(reply)
		}
	})
}

func TestDroppedPacketsAreNamed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, fsm.Format)
		c.cutWith(errDropped, 1, 0)
		expect(t, exchange(c.connect(1), makeDir), client.Stopped, "no firewall drops the packets")
	})
}

func TestFailedHandshakeIsNotBlamedOnAFirewall(t *testing.T) {
	t.Parallel()
	ca := newAuthority(t)
	for name, leader := range map[string]*Server{
		"another CA": {Metadata: &member{}, Identity: newAuthority(t).server(t)},
		"no TLS":     {Metadata: &member{}},
	} {
		address := run(t, leader).address
		_, _, err := pulseNetwork{http: newPeers(ca.server(t), nil)}.ask(t.Context(), address, "")
		if text := describeLostPulse(address, err); !strings.Contains(text, "check the certificates") {
			t.Errorf("%s: %v is described as: %s", name, err, text)
		}
	}
}

// A deposed leader hands back the requests that it is executing. Package cluster then returns the cause of their context.
func TestCauseOfAHandBackIsNoFinalError(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(errHandedBack)

	err := fmt.Errorf("read: %w", context.Cause(ctx))
	if code := apierror.From(err).Code; !handsBack(ctx, err) || code != client.Stopped {
		t.Errorf("the request is handed back: %t; its code is %d", handsBack(ctx, err), code)
	}
}

func TestIsolatedServerExplainsTheSecondCopy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, fsm.Format)
		c.cut(1, 0, 2)
		if reply := exchange(c.connect(1), makeDir, stamped("a")...); reply != closedWithoutReply {
			t.Errorf("the first copy got %s", reply)
		}
		expect(t, exchange(c.connect(1), makeDir, stamped("a")...), client.Stopped, "leader")
	})
}

const (
	makeVolume   = restPath + "CreateFile?User=ann&File=/v&Size=1"
	deleteVolume = restPath + "DeleteFile?User=ann&File=/v"
)

// The first server's copy is delayed after it has got its birth, until its repeat has lost the receipt.
func TestLateCopyIsRefusedOnce(t *testing.T) {
	t.Parallel()
	for server := range 2 {
		synctest.Test(t, func(t *testing.T) {
			c := newTrio(t, fsm.Format)
			var attempts atomic.Int32
			c.onCommand(func(ctx context.Context, late fsm.Command) (any, error) {
				attempts.Add(1)
				c.world.must(t, late)
				c.world.must(t, fsm.CreateVolume{User: "ann", Path: "/v", Size: 1 << 30})
				c.dropReceipts()
				return c.world.Do(ctx, late)
			})

			reply := exchange(c.connect(server), deleteVolume, headerIdempotencyKey+": k")
			expect(t, reply, client.Stopped, "another copy of it may have taken effect")
			if attempts.Load() != 1 || strings.Contains(reply, "no effect") {
				t.Errorf("after %d attempts: %s", attempts.Load(), reply)
			}
			c.world.volume(t, "/v")
			if _, metrics := c.get(0, "/metrics"); !strings.Contains(metrics, "localsnap_api_outdated_requests_total 1") {
				t.Errorf("the metrics are\n%s", metrics)
			}
		})
	}
}

// A woken server has its pulse back before it reads the request that has waited in a socket.
func TestWokenServerEndsItsConnections(t *testing.T) {
	t.Parallel()
	for name, drops := range map[string]bool{"the receipt is dropped": true, "the receipt is kept": false} {
		synctest.Test(t, func(t *testing.T) {
			c := newTrio(t, fsm.Format)
			waiting := c.connect(1)
			exchange(waiting, listing)
			c.cut(1, 0)

			expect(t, exchange(c.connect(2), deleteVolume, stamped("a")...), client.OK, "")
			expect(t, exchange(c.connect(2), makeVolume), client.OK, "")
			pass(timebudget.PulseTimeout)
			if drops {
				c.dropReceipts()
			}
			c.heal()
			pass(timebudget.PulseTimeout)

			if reply := exchange(waiting, deleteVolume, stamped("a")...); (reply == closedWithoutReply) != drops {
				t.Errorf("%s: the late copy got %s", name, reply)
			}
			c.world.volume(t, "/v")
			expect(t, exchange(c.connect(1), deleteVolume, stamped("b")...), client.OK, "")
		})
	}
}

// A paused balancer repeats a request on a new connection, with the birth that it had learned before.
func TestBalancersBirthRevealsALateCopy(t *testing.T) {
	t.Parallel()
	for server := range 2 {
		synctest.Test(t, func(t *testing.T) {
			c := newTrio(t, fsm.Format)
			born := func(id, birth string) []string { return append(stamped(id), headerBirth+": "+birth) }
			early := c.checkHealth(c.connect(server))
			expect(t, exchange(c.connect(2), deleteVolume, born("a", early)...), client.OK, "")
			expect(t, exchange(c.connect(2), makeVolume), client.OK, "")
			pass(timebudget.PulseTimeout)
			c.dropReceipts()
			pass(timebudget.PulseTimeout)

			expect(t, exchange(c.connect(server), deleteVolume, born("a", early)...), client.Stopped, "another copy of it")
			c.world.volume(t, "/v")

			// After a restore, or in a new cluster, the balancer's number can also be too high.
			for _, birth := range []string{c.checkHealth(c.connect(server)), "0", "", "999999999999"} {
				expect(t, exchange(c.connect(server), deleteVolume, born("new"+birth, birth)...), client.OK, "")
			}
		})
	}
}

// checkHealth returns the birth that a load balancer's health check learns on conn.
func (c *trio) checkHealth(conn net.Conn) string {
	return c.askHeader(conn, "/readyz", headerBirth)
}

// askHeader sends a GET that asks for a header, and returns that header of the reply.
func (c *trio) askHeader(conn net.Conn, path, header string, others ...string) string {
	lines := append([]string{"GET " + path + " HTTP/1.1", "Host: localhost", header + ": ?"}, others...)
	fmt.Fprint(conn, strings.Join(lines, "\r\n"), "\r\n\r\n")
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		c.t.Fatal(err)
	}
	body(c.t, response)
	return response.Header.Get(header)
}

// A number that stuck would refuse every change, but only once the first receipts have expired.
func TestNewRequestsPassAfterReceiptsAreDropped(t *testing.T) {
	t.Parallel()
	const beforeBirths = 14
	for _, format := range []uint64{beforeBirths, fsm.Format} {
		synctest.Test(t, func(t *testing.T) {
			c := newTrio(t, format)
			conns := []net.Conn{c.connect(0), c.connect(1), c.connect(2)}
			var births []uint64
			c.onCommand(func(ctx context.Context, command fsm.Command) (any, error) {
				births = append(births, command.(fsm.Once).Birth)
				return c.world.Do(ctx, command)
			})

			for round := range 4 {
				for i, conn := range conns {
					expect(t, exchange(conn, deleteVolume, stamped(fmt.Sprint(round, "-", i))...), client.OK, "")
				}
				c.world.must(t, fsm.Upgrade{Format: fsm.Format})
				pass(timebudget.PulseTimeout)
				c.dropReceipts()
			}

			if hadBirth := births[0] != 0; hadBirth != (format == fsm.Format) || slices.Contains(births[len(conns):], 0) {
				t.Errorf("from format %d, the births are %v", format, births)
			}
		})
	}
}

func TestOnlyServersLearnTheNumbers(t *testing.T) {
	t.Parallel()
	ca := newAuthority(t)
	service := (&Server{Metadata: newWorld(t, func(*fsm.Settings) {}), Identity: ca.server(t)}).service(nil)
	service.pulse = pulse.New(nil, time.Second, nil)

	for role, want := range map[identity.Role]string{identity.Server: "1", identity.User: ""} {
		r := httptest.NewRequest(http.MethodGet, leaderPath, nil)
		r.TLS = ca.shown(t, role, "caller")
		r.Header.Set(headerPulse, "?")
		if got := do(service.routes(), r).Header.Get(headerNextReceipt); got != want {
			t.Errorf("a %s learns %q", role, got)
		}
	}
}

// The leader's long waits must leave a follower's connections for other requests, and for its pulse.
func TestLongWaitsHoldUpNoOtherRequest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, fsm.Format)
		var waiting atomic.Int32
		release := make(chan struct{})
		c.onCommand(func(ctx context.Context, command fsm.Command) (any, error) {
			waiting.Add(1)
			<-release
			return c.world.Do(ctx, command)
		})

		var clients sync.WaitGroup
		for i := range timebudget.MaxLongWaits {
			conn := c.connect(1)
			clients.Go(func() { expect(t, exchange(conn, deleteVolume, stamped(fmt.Sprint(i))...), client.OK, "") })
			synctest.Wait()
		}
		if n := waiting.Load(); n != maxBriefForwards {
			t.Errorf("the follower has sent %d requests at once", n)
		}

		pass(2 * timebudget.PulseTimeout)
		began := time.Now()
		expect(t, exchange(c.connect(1), listing), client.OK, "")
		if took := time.Since(began); took != 0 || waiting.Load() != timebudget.MaxLongWaits {
			t.Errorf("a query took %v beside %d waits", took, waiting.Load())
		}
		close(release)
		clients.Wait()
	})
}
