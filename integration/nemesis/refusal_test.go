package nemesis

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/api/client"
)

// A keyedRequest is a user, an action and its parameters. It gets a new idempotency key each time.
type keyedRequest struct{ user, action, form string }

// refusalScene creates the objects of refusedRequests. A guest's refusals name the share only from format 13 on.
var refusalScene = []keyedRequest{
	{"ann", "CreateDir", "File=/scene"},
	{"ann", "CreateFile", "File=/scene/golden&Size=2"},
	{"ann", "CreateSnapshot", "File=/scene/golden&Name=v1"},
	{"ann", "CreateSnapshot", "File=/scene/golden&Name=private"},
	{"ann", "ShareSnapshot", "File=/scene/golden&Name=v1&With=bob"},
	{"ann", "Clone", "File=/scene/golden&Name=private&Destination=/scene/clone"},
	{"ann", "CreateReservation", "File=/scene/clone&Machine=m&Device=d"},
	{"ann", "CreateFile", "File=/scene/protected&Size=1"},
	{"ann", "CreateSnapshot", "File=/scene/protected&Name=s"},
	{"root", "ProtectFile", "File=/scene/protected"},
	{"bob", "Clone", "File=/scene/golden&Name=v1&Destination=/guest"},
}

// refusedRequests fail in the state machine, which stores the wording of each refusal.
var refusedRequests = []keyedRequest{
	{"ann", "CreateFile", "File=/scene/golden&Size=1"},
	{"ann", "CreateFile", "File=/missing/v&Size=1"},
	{"ann", "CreateFile", "File=/v&Size=1&Poolset=missing"},
	{"ann", "Extend", "File=/scene/golden&Size=1"},
	{"ann", "Rename", "File=/scene/golden&Destination=/scene/protected"},
	{"ann", "DeleteFile", "File=/scene"},
	{"ann", "DeleteFile", "File=/scene/golden"},
	{"ann", "DeleteFile", "File=/scene/clone"},
	{"ann", "DeleteFile", "File=/scene/protected"},
	{"ann", "DeleteSnapshot", "File=/scene/golden&Name=v1"},
	{"ann", "DeleteSnapshot", "File=/scene/golden&Name=private"},
	{"ann", "Recover", "File=/scene/protected&Name=s"},
	{"ann", "SetSchedule", "File=/scene/protected&Every=3600&Keep=1"},
	{"ann", "SetExpiry", "File=/scene/golden&ExpiresIn=3600"},
	{"ann", "ShareSnapshot", "File=/scene/golden&Name=private&With=ann"},
	{"ann", "ActivateStandby", "File=/scene/golden"},
	{"ann", "CreateReservation", "File=/scene/clone&Machine=other&Device=d"},
	{"ann", "Clone", "File=/scene/protected&Newest=true&Destination=/copy"},
	{"ann", "CreateSnapshot", "File=/" + strings.Repeat("long/", 400) + "v&Name=s"}, // format 13 shortens its message
	{"bob", "CreateFile", "File=/scene/v&Size=1"},
	{"bob", "CreateSnapshot", "File=/scene/golden&Name=s"},
	{"bob", "Clone", "File=/scene/golden&Name=private&Destination=/copy"},
	{"bob", "Clone", "Source=/scene/golden&Lazy=true&Destination=/copy"},
	{"bob", "DeleteSnapshot", "File=/scene/golden&Name=v1"},
	{"bob", "CreateReservation", "File=/scene/golden&Name=v1&Machine=m&Device=e"},
	{"bob", "ShareSnapshot", "File=/scene/golden&Name=v1&All=true"},
}

// warnedRequest succeeds. Only from format 13 on, the state machine stores a warning about it.
var warnedRequest = keyedRequest{"ann", "UnshareSnapshot", "File=/scene/golden&Name=v1&With=stranger"}

// An outcome is the part of a reply that each retry must get again.
type outcome struct {
	Code             client.Code
	Detail, Warnings string
}

// A refusalLog sends keyed requests to all servers in turn, and remembers their outcomes.
type refusalLog struct {
	t       *testing.T
	servers []*process
	tokens  map[string]string // by user
	http    http.Client

	mu   sync.Mutex
	sent []sentRequest
}

type sentRequest struct {
	keyedRequest
	key   string
	first outcome
}

// newRefusalLog creates the scene.
func newRefusalLog(o *outsider) *refusalLog {
	l := &refusalLog{t: o.t, servers: o.servers, tokens: map[string]string{"root": o.api.Token}}
	l.http = http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: concurrentRetries}, Timeout: 2 * promisedReply}
	o.t.Cleanup(l.http.CloseIdleConnections)
	for _, name := range []string{"ann", "bob"} {
		l.tokens[name] = o.administer("token", "create", name, "--data")
	}

	for _, r := range refusalScene {
		if got := l.sendNew(r); got.Code != client.OK {
			l.t.Fatalf("%v: %+v", r, got)
		}
	}
	return l
}

// send retries a request until its outcome is known.
func (l *refusalLog) send(r keyedRequest, key string) outcome {
	first := int(key[0]) // spreads the requests over the servers
	deadline := time.Now().Add(patient)
	for attempt := first; ; attempt++ {
		got, err := l.post(l.servers[attempt%len(l.servers)], r, key)
		if err == nil && got.Code != client.Stopped {
			return got
		}
		if time.Now().After(deadline) || l.t.Context().Err() != nil {
			l.t.Errorf("%v has no reply: %+v, %v", r, got, err)
			return got
		}
		time.Sleep(10 * time.Millisecond) // backs off
	}
}

func (l *refusalLog) post(server *process, r keyedRequest, key string) (got outcome, err error) {
	url := "http://" + server.address + ":" + apiPort + "/api/" + r.action
	request, err := http.NewRequest(http.MethodPost, url, strings.NewReader("User="+r.user+"&"+r.form))
	if err != nil {
		return got, err
	}
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	request.Header.Set("Authorization", "Bearer "+l.tokens[r.user])
	request.Header.Set("Idempotency-Key", key)

	reply, err := l.http.Do(request)
	if err != nil {
		return got, err
	}
	defer reply.Body.Close()
	err = json.NewDecoder(reply.Body).Decode(&got)
	return got, err
}

// sendNew sends a request with a new key, and logs it.
func (l *refusalLog) sendNew(r keyedRequest) outcome {
	key := uuid.NewString()
	got := l.send(r, key)

	l.mu.Lock()
	defer l.mu.Unlock()
	l.sent = append(l.sent, sentRequest{r, key, got})
	return got
}

func (l *refusalLog) refuse(r keyedRequest) {
	if got := l.sendNew(r); got.Code == client.OK {
		l.t.Errorf("%v was not refused", r)
	}
}

// sendEach sends each request once.
func (l *refusalLog) sendEach() {
	for _, r := range refusedRequests {
		l.refuse(r)
	}
	l.sendNew(warnedRequest)
}

// keepSending sends ten requests each second, until stop is called.
func (l *refusalLog) keepSending() (stop func()) {
	stopped := make(chan struct{})
	var sending sync.WaitGroup
	sending.Go(func() {
		tick := time.NewTicker(100 * time.Millisecond)
		defer tick.Stop()
		for n := 0; !l.t.Failed(); n++ {
			select {
			case <-stopped:
				return
			case <-tick.C:
				l.refuse(refusedRequests[n%len(refusedRequests)])
			}
		}
	})

	return func() {
		close(stopped)
		sending.Wait()
	}
}

const concurrentRetries = 8

// retryAll checks that the leader repeats each outcome from its own state. Another request with the same key must fail,
// which proves that the first one has left a receipt.
func (l *refusalLog) retryAll(leader string) {
	l.t.Helper()
	l.mu.Lock()
	sent := slices.Clone(l.sent)
	l.mu.Unlock()

	var retries errgroup.Group
	retries.SetLimit(concurrentRetries)
	for _, r := range sent {
		retries.Go(func() error {
			if got := l.send(r.keyedRequest, r.key); got != r.first {
				return fmt.Errorf("%s: the retry of %v gets %+v, but the first attempt got %+v", leader, r.keyedRequest, got, r.first)
			}
			return nil
		})
	}
	must(l.t, retries.Wait())

	for _, r := range sent[len(sent)-len(refusedRequests):] {
		if got := l.send(keyedRequest{r.user, "CreateDir", "File=/reused"}, r.key); got.Code != client.InvalidArgument {
			l.t.Fatalf("%s has no receipt of %v: %+v", leader, r.keyedRequest, got)
		}
	}
	l.t.Logf("%s has repeated %d outcomes", leader, len(sent))
}
