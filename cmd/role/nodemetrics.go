package role

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// gatherTimeout bounds the wait for one role's metrics, because its drive may hang.
	gatherTimeout = 3 * time.Second
	// targetsTimeout bounds the wait for the leader's list of nodes.
	targetsTimeout = 5 * time.Second
)

// nodeMetrics holds the metrics of a node's running roles.
type nodeMetrics struct {
	roles     sync.Map // set of *roleMetrics
	listening atomic.Bool
}

// roleMetrics is the metrics of one role.
type roleMetrics struct {
	visible func(*http.Request) (prometheus.Gatherer, error) // the series that the sender may see
	process bool                                             // they include those of the process
	drive   string                                           // the address of a chunkserver
	busy    chan struct{}                                    // holds a value while they are gathered
}

// everyone returns a roleMetrics.visible that hides nothing.
func everyone(g prometheus.Gatherer) func(*http.Request) (prometheus.Gatherer, error) {
	return func(*http.Request) (prometheus.Gatherer, error) { return g, nil }
}

// publish adds a role's metrics to those of its node, if n is not nil, until withdraw is called.
func (n *Node) publish(m roleMetrics) (withdraw func()) {
	if n == nil {
		return func() {}
	}
	m.busy = make(chan struct{}, 1)
	n.metrics.roles.Store(&m, nil)
	return func() { n.metrics.roles.Delete(&m) }
}

// metricsAddress returns where the node serves its metrics, or "" if it does not.
func (n *Node) metricsAddress() string {
	if !n.metrics.listening.Load() {
		return ""
	}
	return n.Metrics.String()
}

// serveMetrics serves at n.Metrics until ctx ends. The address has a default that the operator has
// not chosen, so a failure never stops the node.
func (n *Node) serveMetrics(ctx context.Context) {
	if n.Metrics.Port == 0 {
		return
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/metrics", n.writeMetrics)
	delays := sleep.Backoff{Min: time.Second, Max: time.Minute}
	for logged := ""; ; {
		l, err := n.network().listen(bindAddress(n.Metrics, n.AllAddresses))
		if err == nil {
			n.metrics.listening.Store(true)
			err = (&admin{log: n.log}).serve(ctx, n.Identity.Listen(l, identity.User, identity.Admin), mux)
			n.metrics.listening.Store(false)
		}
		if err != nil && err.Error() != logged {
			logged = err.Error()
			n.log.Warn("cannot serve the node's metrics; retrying (--metrics-port changes the port)", "err", err)
		}
		if sleep.For(ctx, delays.Next()) != nil {
			return
		}
	}
}

// connKey is the context key of a request's net.Conn.
type connKey struct{}

// writeMetrics serves the metrics of all running roles. Those of a chunkserver get the label drive.
func (n *Node) writeMetrics(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), gatherTimeout)
	defer cancel()
	r = r.WithContext(ctx)
	if conn, ok := ctx.Value(connKey{}).(interface{ ConnectionState() tls.ConnectionState }); ok {
		r.TLS = new(conn.ConnectionState()) // net/http recognizes only a plain tls.Conn
	}
	names := make(map[string]string) // by address
	for _, d := range n.driveReports() {
		names[d.Address] = fmt.Sprintf("%s:%d", n.name(), d.Number)
	}
	var all prometheus.Gatherers
	process := false
	for key := range n.metrics.roles.Range {
		m := key.(*roleMetrics)
		visible, err := m.visible(r)
		if err != nil {
			http.Error(w, err.Error(), http.StatusForbidden)
			return
		}
		all, process = append(all, m.start(ctx, visible, names[m.drive])), process || m.process
	}
	if !process {
		all = append(all, processRegistry(n.Identity))
	}
	drives := prometheus.NewRegistry()
	drives.MustRegister(collector(func(f figures) { driveFigures(f, n.name(), n.drivesWithHealth()) }))
	drives.MustRegister(collector(n.balancerFigures))
	all = append(all, drives)
	promhttp.HandlerFor(all, promhttp.HandlerOpts{ErrorHandling: promhttp.ContinueOnError}).ServeHTTP(w, r)
}

// start begins to gather g, and returns the result. That is empty if ctx ends first. A role that
// hangs retains one goroutine.
func (m *roleMetrics) start(ctx context.Context, g prometheus.Gatherer, drive string) prometheus.GathererFunc {
	done := make(chan []*dto.MetricFamily, 1)
	go func() {
		select {
		case m.busy <- struct{}{}:
			defer func() { <-m.busy }()
		case <-ctx.Done():
			return
		}
		families, _ := g.Gather() // returns the valid series despite an error
		for _, f := range families {
			for _, series := range f.Metric {
				if drive != "" {
					series.Label = append([]*dto.LabelPair{{Name: new("drive"), Value: &drive}}, series.Label...)
				}
			}
		}
		done <- families
	}()
	return func() ([]*dto.MetricFamily, error) {
		select {
		case families := <-done:
			return families, nil
		case <-ctx.Done():
		}
		if len(done) > 0 { // another role has used up the time
			return <-done, nil
		}
		return nil, nil
	}
}

// targetGroup is an element of the reply to Prometheus's HTTP service discovery.
type targetGroup struct {
	Targets []string          `json:"targets"`
	Labels  map[string]string `json:"labels"`
}

// serveTargets returns the handler of service discovery. After an error, Prometheus keeps its last list.
func serveTargets(admin *client.Client) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(context.Background(), targetsTimeout) // without the caller's identity
		defer cancel()
		defer context.AfterFunc(r.Context(), cancel)()
		nodes, err := admin.ListNodes(ctx, client.ListNodesRequest{})
		var servers client.ServersReply
		if err == nil {
			servers, err = admin.ListServers(ctx, client.ListServersRequest{})
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(targets(nodes.Nodes, servers.Servers)) // fails only if the client has disconnected
	}
}

// targets lists the nodes that serve metrics, and the servers that are not part of one.
func targets(nodes []client.Node, servers []client.Server) []targetGroup {
	groups, covered := []targetGroup{}, make(map[string]bool)
	for _, n := range nodes {
		if n.Metrics != "" && n.State != client.NodeRetired {
			groups = append(groups, targetGroup{[]string{n.Metrics}, map[string]string{"job": "localsnap-node", "node": n.Name}})
			covered[n.Server] = true
		}
	}
	for _, s := range servers {
		if !covered[s.ID] {
			groups = append(groups, targetGroup{[]string{s.Address}, map[string]string{"job": "localsnap-server"}})
		}
	}
	return groups
}
