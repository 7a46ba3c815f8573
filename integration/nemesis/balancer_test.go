package nemesis

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/internal/balancer"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// longestCall is the limit for a call of the Go client while the leader is unplugged. Only HAProxy's keepalives
// find a dead machine. The others repeat a request after 12 s of silence, which is before the client's own timeout.
var longestCall = map[balancer.Kind]time.Duration{
	balancer.HAProxy: 4 * time.Second,
	balancer.Nginx:   14 * time.Second,
	balancer.Caddy:   14 * time.Second,
}

// The leader's machine falls silent while the Go client calls through a load balancer. Every call succeeds in time.
func TestLeaderIsUnpluggedBehindABalancer(t *testing.T) {
	needLong(t)
	balancer.Each(t, func(t *testing.T, kind balancer.Kind) {
		f := startFleet(t, layout{})
		leader := f.leader()
		api := client.New(f.startShippedBalancer(kind))
		defer api.HTTP.CloseIdleConnections()
		calls := startCallers(t, api)

		calls.awaitEach()
		must(t, leader.cut())
		calls.awaitEach()

		longest := calls.stop()
		t.Logf("the longest call took %v", longest.Round(time.Millisecond))
		if longest > longestCall[kind] {
			t.Errorf("that exceeds %v", longestCall[kind])
		}
	})
}

// startShippedBalancer runs a balancer on a host of its own.
func (f *fleet) startShippedBalancer(kind balancer.Kind) (address string) {
	f.t.Helper()
	b := f.newProcess("balancer")
	setup := balancer.Setup{Kind: kind, Deploy: "../../deploy", Listen: b.address + ":" + apiPort, Servers: strings.Split(f.addresses(), ",")}
	cmd := setup.Command(f.t)
	b.program, b.args, b.env = cmd.Path, cmd.Args[1:], cmd.Env
	b.start()
	return setup.Listen
}

const callerCount = 8

// callers create directories concurrently, and time each call.
type callers struct {
	t       *testing.T
	group   sync.WaitGroup
	stopped atomic.Bool
	done    [callerCount]atomic.Int64
	longest [callerCount]time.Duration
}

func startCallers(t *testing.T, api *client.Client) *callers {
	c := &callers{t: t}
	for i := range callerCount {
		c.group.Go(func() {
			for !c.stopped.Load() && !t.Failed() {
				began := time.Now()
				request := client.CreateDirRequest{User: "ann", File: fmt.Sprintf("/%d-%d", i, c.done[i].Load())}
				if err := api.CreateDir(t.Context(), request); err != nil {
					t.Error(err)
				}
				c.longest[i] = max(c.longest[i], time.Since(began))
				c.done[i].Add(1)
			}
		})
	}
	t.Cleanup(func() { c.stop() })
	return c
}

// awaitEach waits until each caller has completed several more calls.
func (c *callers) awaitEach() {
	c.t.Helper()
	for i := range callerCount {
		enough := c.done[i].Load() + 5
		polltest.AwaitWithin(c.t, patient, "more calls", func() bool { return c.done[i].Load() >= enough })
	}
}

// stop waits for the calls in flight, and returns the duration of the longest call.
func (c *callers) stop() time.Duration {
	c.stopped.Store(true)
	c.group.Wait()
	return slices.Max(c.longest[:])
}
