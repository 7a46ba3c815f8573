package integration

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/time/rate"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/internal/balancer"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/internal/sleep"
	"github.com/localsnap/localsnap/internal/timebudget"
)

const (
	plainClients = 8
	// requestsPerPhase is the least number of requests that each client sends during a fault, and again after it.
	requestsPerPhase = 15
	// arrivalPeriod is the time between two visitors.
	arrivalPeriod = 100 * time.Millisecond
	// replyTimeout is how long a client waits. A server that freezes costs 12 s, and the next one has 10 s.
	replyTimeout = 30 * time.Second
	// maxPrinted is the number of failures that the test prints for each fault.
	maxPrinted = 10
)

// A plainLoad is a set of clients, each with a curveModel. A fault soon holds up all of them, so further visitors
// arrive at a steady rate.
type plainLoad struct {
	*securedCluster
	pace    *rate.Limiter
	cancel  context.CancelFunc
	clients sync.WaitGroup

	progress   [plainClients]atomic.Int64 // the successful requests of each client
	lateCopies atomic.Int64
	data       dataCounts

	mu      sync.Mutex
	phases  []*faultPhase               // the last is the current one
	replied time.Time                   // when the latest request has ended
	running map[*http.Request]time.Time // the requests in flight, and when they began
}

func startPlainLoad(c *securedCluster) *plainLoad {
	l := &plainLoad{securedCluster: c, pace: rate.NewLimiter(rate.Inf, plainClients), replied: time.Now()}
	l.running = make(map[*http.Request]time.Time)
	if testing.Short() { // leaves the processors to the tests beside it
		l.pace.SetLimit(200)
	}
	l.beginPhase("no fault")

	running, cancel := context.WithCancel(c.t.Context())
	l.cancel = cancel
	bodies := c.kind.RepeatsBodies(c.t)
	for i := range plainClients {
		l.clients.Go(func() { l.runClient(running, i, bodies) })
	}
	l.clients.Go(func() { l.sendVisitors(running) })
	return l
}

// stop waits for the requests in flight, and returns the figures.
func (l *plainLoad) stop() []*faultPhase {
	l.cancel()
	l.clients.Wait()
	return l.phases
}

func (l *plainLoad) beginPhase(name string) *faultPhase {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.phases = append(l.phases, &faultPhase{name: name})
	return l.phases[len(l.phases)-1]
}

func (l *plainLoad) recordStart(request *http.Request) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.running[request] = time.Now()
}

func (l *plainLoad) recordEnd(request *http.Request) (took time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	took = time.Since(l.running[request])
	delete(l.running, request)

	p := l.phases[len(l.phases)-1]
	p.sent++
	p.longest = max(p.longest, took)
	if took > timebudget.Request {
		p.slow++
	}

	p.silence = max(p.silence, time.Since(l.replied))
	l.replied = time.Now()
	return took
}

// awaitRunningRequests waits for the end of the requests that are in flight now.
func (l *plainLoad) awaitRunningRequests() {
	l.t.Helper()
	now := time.Now()
	l.await("the end of the earlier requests", func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return !slices.ContainsFunc(slices.Collect(maps.Values(l.running)), now.After)
	})
}

// fail records a request without the expected result. The test continues, so that it has figures for all faults.
func (l *plainLoad) fail(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.phases[len(l.phases)-1]
	p.failed++
	if p.failed <= maxPrinted {
		l.t.Logf("%s while %s: %v", time.Now().Format(time.TimeOnly), p.name, err)
	}
	if !l.isCaddyReloadFailure(err) {
		l.t.Fail()
	}
}

// isCaddyReloadFailure reports whether err is a limit of Caddy that no file can avoid. At a reload, Caddy also closes
// the new connections whose request it has not read yet.
func (l *plainLoad) isCaddyReloadFailure(err error) bool {
	closed := errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
	return l.kind == balancer.Caddy && l.closesIdle.Load() && closed
}

func (l *plainLoad) awaitProgress() {
	l.t.Helper()
	var enough [plainClients]int64
	for i := range enough {
		enough[i] = l.progress[i].Load() + requestsPerPhase
	}
	for i := range enough {
		l.await(fmt.Sprint("more requests of client ", i), func() bool { return l.progress[i].Load() >= enough[i] })
	}
}

// checkCoverage checks that the random steps have included the ones that find a change which took effect twice.
func (l *plainLoad) checkCoverage() {
	copies, written := l.lateCopies.Load(), l.data.written.Load()
	l.t.Logf("%d late copies, %d writes, %d comparisons of data, of which %d found writes", copies, l.data.writes.Load(), l.data.compared.Load(), written)
	if copies == 0 || written == 0 {
		l.t.Error("the clients have sent no late copy, or compared no written data")
	}
}

// runClient plays random steps until running ends. After a failure its model no longer knows the state, so it
// continues as a new user.
func (l *plainLoad) runClient(running context.Context, number int, bodies bool) {
	// Half of the clients connect for each request, as curl does. Half of each kind post forms.
	c := plainClient{load: l, transport: &http.Transport{TLSClientConfig: l.trusted, DisableKeepAlives: number%2 == 0}}
	c.postsForms = bodies && number >= plainClients/2
	defer c.transport.CloseIdleConnections()

	send := func(query, key string) (curveReply, error) {
		_ = l.pace.Wait(running) // the last requests need no pace
		reply, err := c.send(query, key)
		if err == nil {
			l.progress[number].Add(1)
		}
		if key != "" {
			l.lateCopies.Add(1)
		}
		return reply, err
	}

	random := testseed.Rand(l.t, uint64(number))
	for user := 0; running.Err() == nil; user++ {
		model := newCurveModel(fmt.Sprintf("u%d-%d", number, user), random, send, dataPath{l.securedCluster, &l.data})
		if err := model.play(running); err != nil {
			l.fail(err)
		}
	}
}

// sendVisitors starts clients that each create and delete a volume, until running ends.
func (l *plainLoad) sendVisitors(running context.Context) {
	c := plainClient{load: l, transport: &http.Transport{TLSClientConfig: l.trusted, DisableKeepAlives: true}}
	for i := 0; sleep.For(running, arrivalPeriod) == nil; i++ {
		l.clients.Go(func() { // replyTimeout bounds their number
			visitor := curveModel{user: "visitor", send: c.send}
			visitor.call(client.OK, fmt.Sprint("CreateFile&Size=1&File=/visit", i), "")
			visitor.call(client.OK, fmt.Sprint("DeleteFile&File=/visit", i), "")
			if visitor.err != nil {
				l.fail(visitor.err)
			}
		})
	}
}

// A plainClient sends each request once, through the balancer.
type plainClient struct {
	load       *plainLoad
	transport  *http.Transport
	postsForms bool // it sends the parameters in the body, and not in the query
}

// send returns an error unless the cluster has decided the request.
func (c plainClient) send(query, key string) (curveReply, error) {
	ctx, cancel := context.WithTimeout(context.Background(), replyTimeout)
	defer cancel()
	request, err := c.newRequest(ctx, query, key)
	if err != nil {
		return curveReply{}, err
	}

	c.load.recordStart(request)
	reply, err := c.roundTrip(request)
	reply.took = c.load.recordEnd(request)
	return reply, err
}

// newRequest returns a request that net/http does not repeat. It would repeat a GET, and also a POST whose key has
// the canonical spelling.
func (c plainClient) newRequest(ctx context.Context, query, key string) (*http.Request, error) {
	path, form := "/SnapshotCloneService?Version=1.5&Action="+query, ""
	if c.postsForms {
		var action string
		action, form, _ = strings.Cut(query, "&")
		path = "/api/" + action
	}

	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+c.load.front+path, strings.NewReader(form))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Authorization", "Bearer "+c.load.token)
	if c.postsForms {
		request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	if key != "" {
		request.Header["idempotency-key"] = []string{key}
	}
	return request, nil
}

func (c plainClient) roundTrip(request *http.Request) (reply curveReply, err error) {
	if c.load.closesIdle.Load() {
		c.transport.CloseIdleConnections()
	}
	response, err := c.transport.RoundTrip(request)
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
