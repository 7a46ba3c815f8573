// Package events tells the operator what package doctor finds. It has no rules of health of its own.
//
// Every metadata server runs a [Watcher]. On the leader, it periodically has doctor judge the cluster
// (watch.go), and records the findings that differ from the event log (changes.go). It also samples
// the pools' use (use.go). A second goroutine sends the log's undelivered events to the webhook
// (deliver.go), and a third calls the heartbeat URL (heartbeat.go). The log and the position of the
// delivery are in the metadata, so the next leader continues. A message can therefore arrive twice.
// A server that knows no leader reports that by itself (quorum.go).
//
// # The path of a finding
//
//  1. The leader collects the evidence every five seconds. localsnap doctor collects the same through the API. The health
//     of drives comes from a timer that runs smartctl as root, through a file that each node reads (package smart).
//  2. Package doctor turns the evidence into findings.
//  3. The leader records each finding that differs from the event log, through Raft.
//  4. The leader posts the undelivered events to the webhook.
package events

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/events/peerclock"
	"github.com/localsnap/localsnap/api/internal/webhook"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
)

// Metadata is the part of api.Metadata that a Watcher uses.
type Metadata interface {
	Do(context.Context, fsm.Command) (any, error)
	ReadLocal(func(*fsm.State) error) error
	Leader() (apiAddress string, self, known bool)
	Members(context.Context) []cluster.Member
}

// Watcher records and delivers events while its server is the leader.
type Watcher struct {
	Server   string // ID
	Dir      string // absolute path of its directory
	OnNode   bool   // the server is part of a node
	Page     string // URL of its web UI, which ends each message
	Metadata Metadata
	Log      *slog.Logger

	// Expiries returns the expiry of the certificate at each address that responds. It is nil without TLS.
	Expiries func(ctx context.Context, addresses []string) map[string]time.Time
	// ReadClock reads the clock of the server at an API address. It is nil without TLS.
	ReadClock func(ctx context.Context, address string) (peerclock.Reading, error)

	send func(ctx context.Context, url string, m webhook.Message) error // default webhook.Send
	ping func(ctx context.Context, url string) error                    // default webhook.Ping

	log openEvents

	mu        sync.Mutex // guards the rest
	last      outlook    // zero unless this server leads
	delivery  outage
	heartbeat outage
	isolation isolation
}

// An outage is a series of failed requests. It is zero after a success.
type outage struct {
	since time.Time
	err   error // the last one
}

func (o outage) text() string {
	if o.err == nil {
		return ""
	}
	return o.err.Error()
}

// record adds the result of a request to one of w's outages.
func (w *Watcher) record(o *outage, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case err == nil:
		*o = outage{}
	case o.err == nil:
		*o = outage{time.Now(), err}
	default:
		o.err = err
	}
}

// period is the interval between two looks at the cluster, and between deliveries.
const period = 5 * time.Second

// Run works until ctx ends. api has an administrator's rights.
func (w *Watcher) Run(ctx context.Context, api *client.Client) {
	if w.send == nil {
		w.send, w.ping = webhook.Send, webhook.Ping
	}
	var all sync.WaitGroup
	all.Go(func() { w.watch(ctx, api) })
	all.Go(func() { w.deliver(ctx) })
	all.Go(func() { w.beat(ctx) })
	all.Go(func() { w.trackQuorum(ctx) })
	all.Go(func() { w.reportQuorum(ctx) })
	all.Wait()
}

func (w *Watcher) leads() bool {
	_, self, _ := w.Metadata.Leader()
	return self
}
