package operator

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/internal/hosts"
)

// Gate runs in a storage pod. It delays the roles of a node with empty directories until the operator
// has decided whether the node creates a cluster or joins one. The permission to create is one request
// to one process, so no later start can reuse it.
//
// It serves these routes with TLS. All but the probes require an administrator's certificate.
//
//	GET  /healthz, /readyz   the kubelet's probes; ready means that the roles have started
//	GET  /state              replies "empty" while the node waits, and otherwise "used"
//	POST /create, /join      ends the wait; no effect otherwise
type Gate struct {
	Dirs     []string // of all roles that the node may ever have had
	Identity *identity.Identity
	Log      *slog.Logger
}

const stateEmpty, stateUsed = "empty", "used"

// Run serves on l, and calls run when the roles may start. It returns the result of run.
func (g Gate) Run(ctx context.Context, l net.Listener, run func(ctx context.Context, create bool, ready func()) error) error {
	var ready, decided atomic.Bool
	create := make(chan bool, 1)
	decide := func(creates bool) {
		if decided.CompareAndSwap(false, true) {
			create <- creates
		}
	}
	if slices.ContainsFunc(g.Dirs, hasFiles) {
		decide(false)
	} else {
		g.Log.Info("the directories are empty: waiting for the operator")
	}
	routes := probeRoutes(&ready)
	for pattern, act := range map[string]func(){"GET /state": func() {}, "POST /create": func() { decide(true) }, "POST /join": func() { decide(false) }} {
		routes.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			if caller, err := g.Identity.Caller(*r.TLS, identity.Admin); err != nil || !caller.Is(identity.Admin) {
				http.Error(w, "an administrator's certificate is required", http.StatusForbidden)
				return
			}
			act()
			if decided.Load() {
				fmt.Fprint(w, stateUsed)
			} else {
				fmt.Fprint(w, stateEmpty)
			}
		})
	}
	return serveDuring(ctx, tls.NewListener(l, g.Identity.Meet()), routes, func(ctx context.Context) error {
		select {
		case creates := <-create:
			return run(ctx, creates, func() { ready.Store(true) })
		case <-ctx.Done():
			return nil
		}
	})
}

// hasFiles reports whether there is or may be a file below dir. Empty directories do not count, because
// they may be mount points.
func hasFiles(dir string) (found bool) {
	// The trailing slash follows a symbolic link.
	err := filepath.WalkDir(dir+"/", func(_ string, e fs.DirEntry, err error) error {
		found = err == nil && !e.IsDir()
		if found {
			return fs.SkipAll
		}
		return err
	})
	return found || err != nil && !errors.Is(err, fs.ErrNotExist)
}

func probeRoutes(ready *atomic.Bool) *http.ServeMux {
	routes := http.NewServeMux()
	routes.HandleFunc("GET /healthz", func(http.ResponseWriter, *http.Request) {})
	routes.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		if !ready.Load() {
			http.Error(w, "not ready: see the log of the operator", http.StatusServiceUnavailable)
		}
	})
	return routes
}

// serveDuring serves h on l until work has returned.
func serveDuring(ctx context.Context, l net.Listener, h http.Handler, work func(context.Context) error) error {
	server := &http.Server{Handler: h, ReadTimeout: 5 * time.Second, ErrorLog: slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug)}
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error {
		if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
			return err
		}
		return nil
	})
	group.Go(func() error {
		defer server.Close()
		return work(ctx)
	})
	return group.Wait()
}

// httpClient returns a client for storage pods. Its URLs have the scheme http, because its dialer
// provides TLS.
func (o *Operator) httpClient(id *identity.Identity, roles ...identity.Role) *http.Client {
	dial := o.dial
	if dial == nil {
		dial = func(ctx context.Context, address string) (net.Conn, error) {
			return hosts.Dial(ctx, new(net.Dialer), address)
		}
	}
	return &http.Client{Timeout: callTimeout / 2, Transport: &http.Transport{
		IdleConnTimeout: slowPeriod,
		DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(ctx, dialTimeout)
			defer cancel()
			conn, err := dial(ctx, address)
			if err != nil {
				return nil, err
			}
			host, _, _ := net.SplitHostPort(address) // it was dialed
			return tls.Client(conn, id.Reach(host, roles...)), nil
		},
	}}
}

// callGate sends a request to the Gate on a node, and returns its state.
func (o *Operator) callGate(ctx context.Context, node, method, route string) (string, error) {
	request, err := http.NewRequestWithContext(ctx, method, "http://"+net.JoinHostPort(o.host(node), ProbePort)+route, nil)
	if err != nil {
		return "", err
	}
	request.Close = true // the next request may be for another pod
	response, err := o.pods.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(io.LimitReader(response.Body, 256))
	if state := string(body); err == nil && state != stateEmpty && state != stateUsed {
		err = fmt.Errorf("unexpected reply %q", strings.TrimSpace(state))
	}
	return string(body), err
}

// callGates calls the Gates of several nodes in parallel. It counts the replies by state, and names
// the nodes that gave none.
func (o *Operator) callGates(ctx context.Context, nodes []string, method, route string) (states map[string]int, failures []string) {
	replies, errs := make([]string, len(nodes)), make([]error, len(nodes))
	var calls sync.WaitGroup
	for i, node := range nodes {
		calls.Go(func() { replies[i], errs[i] = o.callGate(ctx, node, method, route) })
	}
	calls.Wait()
	states = make(map[string]int)
	for i, err := range errs {
		if err != nil {
			o.Log.Debug("a storage pod does not reply", "node", nodes[i], "err", err)
			failures = append(failures, fmt.Sprintf("node %s: %s does not reply", nodes[i], o.host(nodes[i])))
		} else {
			states[replies[i]]++
		}
	}
	return states, failures
}

// startEmptyPods creates the cluster if there has never been one, and otherwise lets waiting pods join
// it.
func (o *Operator) startEmptyPods(ctx context.Context, p plan, r *record, pods map[string]pod, v *view) (waiting []string, err error) {
	var nodes []string
	for _, m := range p.members {
		if pod := pods[m.Node]; pod.running() && !(r.created && pod.started()) {
			nodes = append(nodes, m.Node)
		}
	}
	if r.created && v != nil {
		_, waiting = o.callGates(ctx, nodes, http.MethodPost, "/join")
		return waiting, nil
	}
	states, waiting := o.callGates(ctx, nodes, http.MethodGet, "/state")
	switch allEmpty := states[stateEmpty] == len(p.members); {
	case r.created && allEmpty:
		return []string{"all directories are empty, but a cluster has existed: mount its disks, or delete ConfigMap " + recordName + " to create a new one"}, nil
	case r.created:
		return waiting, nil
	case states[stateUsed] > 0:
		o.Log.Info("found an existing cluster")
	case allEmpty:
		// If the record is not written after this, the next round finds the directory used.
		o.Log.Info("creating the cluster", "node", p.servers[0])
		if _, err := o.callGate(ctx, p.servers[0], http.MethodPost, "/create"); err != nil {
			return nil, fmt.Errorf("create the cluster on node %s: %w", p.servers[0], err)
		}
	default:
		return append(waiting, "a cluster is created only when all storage pods have reported empty directories"), nil
	}
	r.created = true
	return nil, o.writeRecord(ctx, r)
}
