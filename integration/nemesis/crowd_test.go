package nemesis

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/retry"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// A crowd is a set of clients that send random metadata requests to any endpoint. Their
// combined history is checked for linearizability.
type crowd struct {
	t         *testing.T
	entrances []string // host:port
	http      http.Client
	timeout   time.Duration
	began     time.Time
	members   sync.WaitGroup
	stopped   atomic.Bool
	asked     atomic.Int64
	answered  atomic.Int64
	unknown   atomic.Int64 // failed requests that may or may not have taken effect
	late      atomic.Int64 // answered late copies

	opened atomic.Int64 // number of arenas opened
	mu     sync.Mutex
	arenas []*arena       // all arenas so far
	open   [atOnce]*arena // arenas in use
	failed []error
}

// An arena is one shelf in the metadata and its request history. The crowd moves to a new
// arena regularly, because long histories are expensive to check.
type arena struct {
	path string

	mu         sync.Mutex
	difficulty int // estimated cost of checking the history
	left       bool
	history    []porcupine.Operation
	snapshots  []string // UUIDs seen in replies
	tasks      []string
	changes    []change
}

// A change is an answered request, of which a late copy may still arrive.
type change struct {
	query, key string
	answer     answer
}

const (
	atOnce = 3 // arenas in use at a time
	// mostDifficult is the difficulty at which the crowd leaves an arena. A request with an
	// unknown outcome may take effect at any later time, so it counts as many requests.
	mostDifficult     = 150
	unknownDifficulty = 20
	// promisedReply is the time within which the service guarantees a reply.
	promisedReply = 10 * time.Second
)

// gather starts the clients, each with its own random source and the given request timeout.
func gather(f *fleet, users int, seed uint64, timeout time.Duration, entrances ...string) *crowd {
	c := &crowd{t: f.t, timeout: timeout, entrances: entrances, began: time.Now()}
	c.http.Transport = &http.Transport{
		DialContext:         (&net.Dialer{Timeout: time.Second}).DialContext,
		MaxIdleConnsPerHost: users,
	}
	f.t.Cleanup(c.http.CloseIdleConnections)
	for i := range c.open {
		c.moveOn(i)
	}
	for user := range users {
		c.members.Go(func() { c.wonder(user, rand.New(rand.NewPCG(seed, uint64(user)))) })
	}
	f.t.Cleanup(c.stop)
	return c
}

// moveOn replaces open arena i with a new one.
func (c *crowd) moveOn(i int) {
	p := &arena{path: fmt.Sprint("/arena", c.opened.Add(1))}
	deadline := time.Now().Add(patient)
	for n := 0; ; n++ {
		a, err := c.send(c.entrances[n%len(c.entrances)], "Action=CreateDir&File="+p.path, "")
		if err == nil && a.code == client.OK {
			break
		}
		if time.Now().After(deadline) {
			c.t.Errorf("cannot create %s within %v: %v", p.path, patient, err)
			c.stopped.Store(true)
		}
		if c.stopped.Load() {
			return
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.arenas = append(c.arenas, p)
	c.open[i] = p
}

// wonder sends random requests sequentially.
func (c *crowd) wonder(user int, random *rand.Rand) {
	for !c.stopped.Load() {
		i := random.IntN(atOnce)
		c.mu.Lock()
		p := c.open[i]
		c.mu.Unlock()
		if p.difficult() {
			time.Sleep(5 * time.Millisecond) // another client is opening a new arena
			continue
		}
		c.ask(p, user, p.think(random), c.entrances[random.IntN(len(c.entrances))])
		if random.IntN(3) == 0 {
			c.deliverLateCopy(p, random)
		}
		if p.leave() {
			c.moveOn(i)
		}
	}
}

// deliverLateCopy sends an earlier change again. The history omits the copy, so any effect of it fails the check.
func (c *crowd) deliverLateCopy(p *arena, random *rand.Rand) {
	p.mu.Lock()
	changes := p.changes
	p.mu.Unlock()
	if len(changes) == 0 {
		return
	}

	first := changes[random.IntN(len(changes))]
	got, err := c.send(c.entrances[random.IntN(len(c.entrances))], first.query, first.key)
	if err != nil {
		return
	}
	c.late.Add(1)
	if got.code != first.answer.code || !slices.Equal(got.things, first.answer.things) {
		c.t.Errorf("a late copy of %s got %+v, but the first got %+v", first.query, got, first.answer)
	}
}

func (p *arena) difficult() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.difficulty >= mostDifficult
}

// leave reports whether the arena should be replaced. It returns true only once.
func (p *arena) leave() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.left || p.difficulty < mostDifficult {
		return false
	}
	p.left = true
	return true
}

// think generates a random request. Half of the requests that can use a UUID do so.
func (p *arena) think(random *rand.Rand) request {
	p.mu.Lock()
	defer p.mu.Unlock()
	recall := func(uuids []string) string {
		if len(uuids) == 0 || random.IntN(2) == 0 {
			return ""
		}
		return uuids[len(uuids)-1-random.IntN(min(4, len(uuids)))]
	}
	at, name := random.IntN(2), random.IntN(2)
	switch random.IntN(12) {
	case 0, 1:
		return createFile{at, 1 + random.Uint64N(2)}
	case 2:
		return deleteFile{at}
	case 3:
		return listFile{at}
	case 4, 5:
		return listShelf{}
	case 6, 7:
		return createSnapshot{at, name}
	case 8:
		return deleteSnapshot{at, name, recall(p.snapshots)}
	case 9:
		return snapshotInfo{at, recall(p.snapshots)}
	case 10:
		if uuid := recall(p.snapshots); uuid != "" {
			return clone{uuid: uuid, to: at, lazy: random.IntN(2) == 0}
		}
		return clone{at: at, name: name, to: 1 - at, lazy: true}
	}
	return flatten{at, recall(p.tasks)}
}

func onlyReads(r request) bool {
	switch r.(type) {
	case listFile, listShelf, snapshotInfo:
		return true
	}
	return false
}

// asked is a request in a history.
type asked struct {
	request
	fresh string // placeholder for the UUID of the created object, until a reply reveals it
}

// errNothingDone means that the request had no effect and never will.
var errNothingDone = errors.New("nothing was done")

// ask sends a request and records its outcome in the arena's history.
func (c *crowd) ask(p *arena, user int, r request, entrance string) error {
	fresh := fmt.Sprint(unseen, c.asked.Add(1))
	o := porcupine.Operation{ClientId: user, Input: asked{r, fresh}, Call: int64(time.Since(c.began)), Metadata: entrance}
	key := uuid.NewString()
	got, err := c.send(entrance, r.query(p.path), key)
	o.Return = int64(time.Since(c.began))
	if err != nil {
		c.mu.Lock()
		c.failed = append(c.failed, fmt.Errorf("%s: request to %s: %s: %w", time.Now().Format(time.StampMilli), entrance, r.query(p.path), err))
		c.mu.Unlock()
	}
	switch {
	case errors.Is(err, errNothingDone), err != nil && onlyReads(r):
		return err
	case err != nil:
		c.unknown.Add(1)
		o.Return = math.MaxInt64 // it may yet take effect
	default:
		c.answered.Add(1)
		o.Output = got
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.history = append(p.history, o)
	p.difficulty++
	if err != nil {
		p.difficulty += unknownDifficulty
		return err
	}
	if !onlyReads(r) {
		p.changes = append(p.changes, change{r.query(p.path), key, got})
	}
	for _, t := range got.things {
		switch r.(type) {
		case clone:
			p.tasks = append(p.tasks, t.uuid)
		case createSnapshot:
			p.snapshots = append(p.snapshots, t.uuid)
		}
	}
	return nil
}

// send sends a request once. After any error other than errNothingDone, the outcome is
// unknown.
func (c *crowd) send(entrance, query, key string) (answer, error) {
	ctx, cancel := context.WithTimeout(context.Background(), c.timeout)
	defer cancel()
	// net/http would retry a GET automatically.
	r, err := http.NewRequestWithContext(ctx, http.MethodPost,
		"http://"+entrance+"/SnapshotCloneService?Version=1.5&User="+user+"&"+query, nil)
	if err != nil {
		return answer{}, err
	}
	if key != "" {
		r.Header["idempotency-key"] = []string{key} // net/http would also retry a POST with the canonical spelling
	}
	response, err := c.http.Do(r)
	var dial *net.OpError
	if errors.As(err, &dial) && dial.Op == "dial" {
		return answer{}, errNothingDone
	}
	if err != nil {
		return answer{}, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return answer{}, err
	}
	var reply struct {
		client.Reply
		UUID      string
		FileInfos []client.FileInfo
		Snapshots []client.Snapshot
	}
	if err := json.Unmarshal(body, &reply); err != nil {
		c.t.Errorf("unexpected response from %s to %s: %s: %s", entrance, query, response.Status, body)
		return answer{}, err
	}
	if reply.Code == client.Stopped {
		if response.Header.Get(retry.HeaderNoEffect) != "" {
			return answer{}, errNothingDone
		}
		return answer{}, errors.New(reply.Detail)
	}
	a := answer{code: reply.Code}
	if reply.UUID != "" {
		a.things = append(a.things, thing{uuid: reply.UUID})
	}
	for _, f := range reply.FileInfos {
		a.things = append(a.things, thing{name: base(f.File), number: f.FileLength >> 30, status: int(f.Status)})
	}
	for _, n := range reply.Snapshots {
		a.things = append(a.things, thing{name: n.Name, uuid: n.UUID, number: n.SeqNum, status: int(n.Status)})
	}
	return a, nil
}

func base(path string) string { return path[strings.LastIndexByte(path, '/')+1:] }

// goOn waits for the given number of additional replies.
func (c *crowd) goOn(requests int64) {
	c.t.Helper()
	enough := c.answered.Load() + requests
	polltest.AwaitWithin(c.t, patient, "requests to be answered", func() bool { return c.stopped.Load() || c.answered.Load() >= enough })
}

// stop stops the clients and waits for them.
func (c *crowd) stop() {
	c.stopped.Store(true)
	c.members.Wait()
}

// judge reads every arena once more through every endpoint, then checks that each history is
// linearizable.
func (c *crowd) judge() {
	c.t.Helper()
	c.stop()
	model := shelves.ToModel()
	for _, p := range c.arenas {
		for _, entrance := range c.entrances {
			for _, r := range []request{listShelf{}, snapshotInfo{at: 0}, snapshotInfo{at: 1}} {
				polltest.AwaitWithin(c.t, patient, entrance+" to answer", func() bool { return c.ask(p, 0, r, entrance) == nil })
			}
		}
		result := porcupine.CheckOperationsTimeout(model, p.history, patient)
		if result != porcupine.Ok {
			c.t.Errorf("%s: linearizability check of %d operations: %s:\n%s", p.path, len(p.history), result, p.tell())
		}
	}
	c.t.Logf("%d requests were answered, %d failed, %d have an unknown outcome, in %d arenas, with %d late copies",
		c.answered.Load(), len(c.failed), c.unknown.Load(), len(c.arenas), c.late.Load())
}

// tell formats the history.
func (p *arena) tell() string {
	var b strings.Builder
	slices.SortFunc(p.history, func(a, b porcupine.Operation) int { return int(a.Call - b.Call) })
	for _, o := range p.history {
		returned := "?"
		if o.Output != nil {
			returned = time.Duration(o.Return).Round(time.Microsecond).String()
		}
		fmt.Fprintf(&b, "%12v %12s  user %d at %v: %T%+[5]v -> %+v\n",
			time.Duration(o.Call).Round(time.Microsecond), returned, o.ClientId, o.Metadata, o.Input.(asked).request, o.Output)
	}
	return b.String()
}

// shelves is the model against which an arena's history is checked.
var shelves = porcupine.NondeterministicModel{
	Init: func() []any { return []any{shelf{}} },
	Step: func(state, input, output any) (next []any) {
		for _, s := range state.(shelf).later() {
			a := input.(asked)
			for _, r := range s.outcomes(a.request) {
				after, want := r.do(s, a.fresh)
				got, known := output.(answer)
				if known {
					after, known = after.learn(want, got)
					if !known {
						continue
					}
				}
				next = append(next, after)
			}
		}
		return next
	},
}
