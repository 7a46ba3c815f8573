package integration

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/time/rate"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/internal/balancer"
	"github.com/localsnap/localsnap/internal/testseed"
)

var (
	failoverFaults   = flag.Int("failover-faults", 5, "number of faults in TestFailoversGoUnnoticed")
	failoverBalancer = flag.String("failover-balancer", "haproxy", "the balancer of that test; behind another one, it only counts the failed requests")
)

const (
	plainClients = 8
	// requestsPerPhase is the least number of requests that each client sends during a fault, and again after it.
	// With 50 faults, that makes 20,000 requests.
	requestsPerPhase = 25
)

// serverFaults is the cycle of faults. Its joins and leaves alternate.
var serverFaults = []struct {
	name     string
	ofLeader bool
	inject   func(*securedCluster, *seat) (end func())
}{
	{"the leader dies", true, (*securedCluster).kill},
	{"the leader freezes", true, (*securedCluster).freeze},
	{"the leader restarts", true, (*securedCluster).restart},
	{"a server joins", false, (*securedCluster).join},
	{"the leader leaves", true, (*securedCluster).leave},
	{"a follower dies", false, (*securedCluster).kill},
	{"a follower freezes", false, (*securedCluster).freeze},
	{"a follower restarts", false, (*securedCluster).restart},
	{"a server joins", true, (*securedCluster).join},
	{"a follower leaves", false, (*securedCluster).leave},
}

// Clients that neither retry nor send keys call all actions of Curve's API through the balancer, while one server
// after the other fails. No request may fail, and each reply must agree with the client's model.
func TestFailoversGoUnnoticed(t *testing.T) {
	t.Parallel()
	kind := balancer.Kind(*failoverBalancer)
	ctx := testContext(t, time.Minute+time.Duration(*failoverFaults)*30*time.Second)
	c := startSecuredCluster(ctx, t, kind)
	load := startPlainLoad(c, kind != balancer.HAProxy)

	load.awaitProgress()
	for i := range *failoverFaults {
		fault := serverFaults[i%len(serverFaults)]
		load.beginPhase(fault.name)
		end := fault.inject(c, c.pick(fault.ofLeader))
		load.awaitProgress()

		end()
		c.awaitHealthy()
		load.awaitProgress()
	}
	load.stop()

	for _, name := range slices.Sorted(maps.Keys(load.phases)) {
		p := load.phases[name]
		t.Logf("%-20s %6d requests, %3d failed, longest pause %4.1f s", name, p.sent, p.failed, p.longest.Seconds())
	}
	t.Logf("%d late copies", load.lateCopies.Load())
	if load.lateCopies.Load() == 0 && !load.mayFail {
		t.Error("no late copy was sent")
	}
}

// A plainLoad is a set of clients, each with a curveModel.
type plainLoad struct {
	*securedCluster
	mayFail bool // the balancer does not promise to hide a fault
	pace    *rate.Limiter
	stop    func()

	progress   [plainClients]atomic.Int64 // the completed requests of each client
	lateCopies atomic.Int64

	mu     sync.Mutex
	phase  string
	phases map[string]phaseFigures
}

type phaseFigures struct {
	sent, failed int
	longest      time.Duration
}

func startPlainLoad(c *securedCluster, mayFail bool) *plainLoad {
	l := &plainLoad{securedCluster: c, mayFail: mayFail, pace: rate.NewLimiter(rate.Inf, plainClients), phase: "no fault", phases: map[string]phaseFigures{}}
	if testing.Short() { // leaves the processors to the tests beside it
		l.pace.SetLimit(200)
	}

	running, cancel := context.WithCancel(c.ctx)
	var clients sync.WaitGroup
	for i := range plainClients {
		clients.Go(func() { l.runClient(running, i) })
	}
	l.stop = func() {
		cancel()
		clients.Wait()
	}
	c.t.Cleanup(l.stop)
	return l
}

func (l *plainLoad) beginPhase(name string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.phase = name
}

// record counts a request, and returns the name of the current phase.
func (l *plainLoad) record(took time.Duration, err error) string {
	l.mu.Lock()
	defer l.mu.Unlock()

	p := l.phases[l.phase]
	p.sent++
	p.longest = max(p.longest, took)
	if err != nil {
		p.failed++
	}
	l.phases[l.phase] = p
	return l.phase
}

func (l *plainLoad) awaitProgress() {
	var enough [plainClients]int64
	for i := range enough {
		enough[i] = l.progress[i].Load() + requestsPerPhase
	}
	for i := range enough {
		l.await(l.ctx, "more requests", func() (bool, error) { return l.t.Failed() || l.progress[i].Load() >= enough[i], nil })
	}
	if l.t.Failed() {
		l.stop()
		l.t.FailNow()
	}
}

// runClient plays random steps until running ends. After a failed request its model no longer knows the state, so
// it continues as a new user.
func (l *plainLoad) runClient(running context.Context, number int) {
	// Half of the clients connect for each request, as curl does.
	transport := &http.Transport{TLSClientConfig: l.trusted, DisableKeepAlives: number%2 == 0}
	defer transport.CloseIdleConnections()
	send := func(query, key string) (curveReply, error) {
		_ = l.pace.Wait(l.ctx) // if that context has ended, the request fails
		began := time.Now()
		reply, err := l.sendOnce(transport, query, key)
		phase := l.record(time.Since(began), err)
		if err != nil {
			return reply, fmt.Errorf("%w while %s: %w", errRequestFailed, phase, err)
		}

		l.progress[number].Add(1)
		if key != "" {
			l.lateCopies.Add(1)
		}
		return reply, nil
	}

	random := testseed.Rand(l.t, uint64(number))
	for user := 0; running.Err() == nil; user++ {
		err := newCurveModel(fmt.Sprintf("u%d-%d", number, user), random, send).play(running)
		excused := l.mayFail && errors.Is(err, errRequestFailed)
		if err != nil && !excused {
			l.t.Error(err)
			return
		}
	}
}

var errRequestFailed = errors.New("the request has failed")

// sendOnce sends a request through the balancer. It returns an error unless the cluster has decided the request.
func (l *plainLoad) sendOnce(transport *http.Transport, query, key string) (reply curveReply, err error) {
	ctx, cancel := context.WithTimeout(l.ctx, 15*time.Second)
	defer cancel()

	// net/http would repeat a GET, and also a POST whose key has the canonical spelling.
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+l.front+"/SnapshotCloneService?"+query, nil)
	if err != nil {
		return reply, err
	}
	request.Header.Set("Authorization", "Bearer "+l.token)
	if key != "" {
		request.Header["idempotency-key"] = []string{key}
	}

	response, err := transport.RoundTrip(request)
	if err != nil {
		return reply, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return reply, err
	}

	reply.key = response.Header.Get("Idempotency-Key")
	if json.Unmarshal(body, &reply) != nil || reply.Code == client.Stopped {
		return reply, fmt.Errorf("%s: %s", response.Status, body)
	}
	return reply, nil
}
