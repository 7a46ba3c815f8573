package role

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"path/filepath"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/internal/sleep"
)

// The setup commands inspect a running node through these routes of its admin sockets.
const (
	pathOwner  = "/owner"  // of a server: its cluster.Owner
	pathRoles  = "/roles"  // of a node: a roleState for each role, by directory
	pathDamage = "/damage" // of a node: the inventory.ServerDamage of its server, or null
)

const (
	// inspectTimeout bounds one request to an admin socket.
	inspectTimeout = 5 * time.Second
	// inspectPoll is the interval between such requests.
	inspectPoll = 50 * time.Millisecond
	// maxStartFailures is how often a role may fail before AwaitNode gives up on it.
	maxStartFailures = 3
)

// roleStates returns the states of the node's roles; server may be nil. A fault that stops all drives is
// listed under the node's own directory.
func (n *Node) roleStates(server, gateway *supervisor) map[string]roleState {
	states := make(map[string]roleState)
	if err := n.drives.unreadable(); err != nil {
		states[n.Dir] = roleState{State: inventory.Failed, Failures: maxStartFailures, Fault: err.Error()}
	}
	if n.Gateway != nil {
		states[n.Gateway.Dir] = gateway.current()
	}
	if server != nil {
		states[n.Server.Dir] = server.current()
	}
	for _, d := range n.drives.all() {
		states[d.template.Dir] = d.current()
	}
	return states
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

// ServerLeft reports whether the server of the node with a data directory was removed from its cluster. The node then
// works like one without a server. If the node runs, ServerLeft leaves the server's disk alone, because that may hang.
func ServerLeft(ctx context.Context, dataDir string) bool {
	states, err := inspect[map[string]roleState](ctx, filepath.Join(dataDir, "node"), pathRoles)
	if err != nil {
		owner, _ := cluster.ReadOwner(filepath.Join(dataDir, "server")) // a server with an unreadable log has not left
		return owner.Left
	}

	for _, state := range states {
		if state.Left {
			return true
		}
	}
	return false
}

// Faults returns the last error of each role that has failed in the Node that runs in dir, by the absolute path
// of the role's directory. A fault that stops all drives has the path of dir.
func Faults(ctx context.Context, dir string) (map[string]string, error) {
	states, err := inspect[map[string]roleState](ctx, dir, pathRoles)
	faults := make(map[string]string)
	for roleDir, s := range states {
		if !filepath.IsAbs(roleDir) { // it is relative to the node's working directory, and begins with its --data
			roleDir, _ = filepath.Abs(filepath.Join(filepath.Dir(dir), filepath.Base(roleDir)))
		}
		faults[roleDir] = s.Fault
	}
	return faults, err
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
