package role

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/sleep"
	"github.com/localsnap/localsnap/cluster"
)

// The setup commands inspect a running node through these routes of its admin sockets.
const (
	pathOwner = "/owner" // of a server: its cluster.Owner
	pathRoles = "/roles" // of a node: a roleState for each role, by directory
)

const (
	// inspectTimeout bounds one request to an admin socket.
	inspectTimeout = 5 * time.Second
	// inspectPoll is the interval between such requests.
	inspectPoll = 50 * time.Millisecond
	// maxStartFailures is how often a role may fail before AwaitNode gives up on it.
	maxStartFailures = 3
)

// roleState describes a server or chunkserver of a Node.
type roleState struct {
	Joined   bool   // it runs, and the cluster has admitted it
	Failures int    // since the node started
	Fault    string // the last failure
}

// roleStates holds the states of a Node's roles.
type roleStates struct {
	mu    sync.Mutex
	byDir map[string]roleState
}

// track returns a function that calls run, and records when the role in dir joins or fails.
func (r *roleStates) track(dir string, run runFunc) func(context.Context, func()) error {
	r.update(dir, func(*roleState) {})
	return func(ctx context.Context, ready func()) error {
		err := run(ctx, ready, func() { r.update(dir, func(s *roleState) { s.Joined = true }) })
		r.update(dir, func(s *roleState) { *s = roleState{Failures: s.Failures + 1, Fault: fmt.Sprint(err)} })
		return err
	}
}

func (r *roleStates) update(dir string, change func(*roleState)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byDir == nil {
		r.byDir = make(map[string]roleState)
	}
	s := r.byDir[dir]
	change(&s)
	r.byDir[dir] = s
}

func (r *roleStates) all() map[string]roleState {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.byDir)
}

// serveJSON returns a handler that replies with the result of get.
func serveJSON[T any](get func() T) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { _ = json.NewEncoder(w).Encode(get()) }
}

// inspect requests a route from the admin socket in dir.
func inspect[T any](ctx context.Context, dir, path string) (reply T, err error) {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://localhost"+path, nil)
	if err != nil {
		return reply, err
	}
	response, err := AdminClient(dir).Do(request)
	if err != nil {
		return reply, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return reply, fmt.Errorf("the process in %s replies %s", dir, response.Status)
	}
	err = json.NewDecoder(response.Body).Decode(&reply)
	return reply, err
}

// ServerOwner returns the owner of a server's directory, whether or not the server is running.
func ServerOwner(ctx context.Context, dir string) (cluster.Owner, error) {
	if owner, err := inspect[cluster.Owner](ctx, dir, pathOwner); err == nil {
		return owner, nil
	}
	return cluster.ReadOwner(dir)
}

// AwaitNode waits until the cluster has admitted the server and the chunkservers of the Node that runs
// in dir. It fails if one of them keeps failing, or if ctx ends.
func AwaitNode(ctx context.Context, dir string) error {
	var pending error
	for {
		states, err := inspect[map[string]roleState](ctx, dir, pathRoles)
		if pending == nil || ctx.Err() == nil {
			pending = err
		}
		for _, roleDir := range slices.Sorted(maps.Keys(states)) {
			switch s := states[roleDir]; {
			case s.Joined:
			case s.Failures >= maxStartFailures:
				return errors.New(s.Fault)
			case s.Failures > 0:
				pending = errors.New(s.Fault)
			case pending == nil:
				pending = fmt.Errorf("the role in %s has not reached the cluster", roleDir)
			}
		}
		if pending == nil || sleep.For(ctx, inspectPoll) != nil {
			return pending
		}
	}
}
