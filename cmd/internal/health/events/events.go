// Package events records the cluster's events, and delivers them to the webhook.
//
// Every metadata server runs a [Watcher]. On the leader, it periodically derives conditions from the
// API's lists (condition.go), and records those that differ from the event log. A second goroutine
// sends the log's undelivered events (deliver.go). The log and the position of the delivery are in
// the metadata, so the next leader continues. A message can therefore arrive twice.
package events

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/sleep"
	"github.com/localsnap/localsnap/fsm"
)

// Metadata is the part of api.Metadata that a Watcher uses.
type Metadata interface {
	Do(context.Context, fsm.Command) (any, error)
	ReadLocal(func(*fsm.State) error) error
	Leader() (apiAddress string, self, known bool)
}

// Watcher records and delivers events while its server is the leader.
type Watcher struct {
	Server   string // ID
	Metadata Metadata
	API      *client.Client // with an administrator's rights
	Log      *slog.Logger

	// Expiries returns the expiry of the certificate at each address that responds. It is nil without TLS.
	Expiries func(ctx context.Context, addresses []string) map[string]time.Time

	send func(ctx context.Context, url, title, message string) error // default webhook.Send

	mu      sync.Mutex
	failure error // of the last delivery
}

const (
	// period is the interval between two looks at the cluster, and between deliveries.
	period = 5 * time.Second
	// settle is how long a new leader waits for reports before it takes silence for a failure.
	settle = 15 * time.Second
	// lookTimeout limits one look.
	lookTimeout = 30 * time.Second
	// maxOpen limits the open events, so that they cannot push each other out of the log.
	maxOpen = fsm.MaxEvents / 2
)

// Run works until ctx ends.
func (w *Watcher) Run(ctx context.Context) {
	var all sync.WaitGroup
	all.Go(func() { w.watch(ctx) })
	all.Go(func() { w.deliver(ctx) })
	all.Go(func() { w.watchLeader(ctx) })
	all.Wait()
}

func (w *Watcher) leads() bool {
	_, self, _ := w.Metadata.Leader()
	return self
}

// A term is what the leader remembers between its looks.
type term struct {
	began    time.Time
	previous map[string]condition // of the last look, by key
	damaged  map[uint64]uint64    // Chunkserver.Damaged at the last look, by ID
	expiries map[string]time.Time // of certificates, by address
	probed   time.Time            // when expiries was read
}

func (w *Watcher) watch(ctx context.Context) {
	var t *term
	for sleep.For(ctx, period) == nil {
		switch {
		case !w.leads():
			t = nil
		case t == nil:
			t = &term{began: time.Now(), damaged: make(map[uint64]uint64), expiries: make(map[string]time.Time)}
		case time.Since(t.began) >= settle-period:
			if err := w.look(ctx, t); err != nil { // the next look repeats it
				w.Log.Debug("cannot record events", "err", err)
			}
		}
	}
}

// look records the changes since the last recorded events.
func (w *Watcher) look(ctx context.Context, t *term) error {
	ctx, cancel := context.WithTimeout(ctx, lookTimeout)
	defer cancel()
	conditions, err := w.conditions(ctx, t)
	if err != nil {
		return err
	}
	var log []fsm.Event
	if err := w.Metadata.ReadLocal(func(s *fsm.State) error { log = s.Events(); return nil }); err != nil {
		return err
	}
	events := t.changes(log, conditions)
	if len(events) == 0 {
		return nil
	}
	for i := range events {
		events[i].Time = uint64(time.Now().UnixMicro())
	}
	_, err = w.Metadata.Do(ctx, fsm.RecordEvents{Events: events})
	return err
}

// changes returns the events that bring log up to date with conditions.
func (t *term) changes(log []fsm.Event, conditions []condition) (events []fsm.Event) {
	open := make(map[string]fsm.Event)
	for _, e := range log {
		delete(open, e.Key)
		if e.Open {
			open[e.Key] = e
		}
	}
	room := maxOpen - len(open)
	current := make(map[string]condition)
	for _, c := range conditions {
		current[c.key] = c
		last, isOpen := open[c.key]
		delete(open, c.key)
		before := t.previous[c.key]
		lasting := before.what == c.what || !isOpen && before.severity == c.severity // a failure may alternate between forms
		switch {
		case c.what == "", !c.immediate && !lasting:
		case c.severity == fsm.Resolved && isOpen:
			events = append(events, resolution(last, c.what, c.why))
		case c.severity == fsm.Resolved, isOpen && last.What == c.what:
		case isOpen || room > 0:
			room--
			events = append(events, fsm.Event{Key: c.key, Open: true, Severity: c.severity, What: c.what, Why: c.why})
		}
	}
	for _, key := range slices.Sorted(maps.Keys(open)) {
		events = append(events, resolution(open[key], "no longer applies: "+open[key].What, "it was removed from the cluster"))
	}
	t.previous = current
	return events
}

// resolution returns the event that ends open.
func resolution(open fsm.Event, what, why string) fsm.Event {
	e := fsm.Event{Key: open.Key, Severity: fsm.Resolved, What: what, Why: why}
	if open.Severity == fsm.Note {
		e.Severity = fsm.Note
	}
	if why == "" {
		e.Why = fmt.Sprint("after ", max(0, time.Since(time.UnixMicro(int64(open.Time)))).Round(time.Second))
	}
	return e
}
