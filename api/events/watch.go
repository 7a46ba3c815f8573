package events

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/api/overview"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// settle is how long a new leader waits for reports before it takes silence for a failure.
	settle = 15 * time.Second
	// lookTimeout limits one look.
	lookTimeout = 30 * time.Second
	// maxBlind is how long the result of a look counts as current.
	maxBlind = time.Minute
	// probePeriod is the interval at which the leader reads the certificates of other roles.
	probePeriod  = 10 * time.Minute
	probeTimeout = 3 * time.Second
)

// A term is what the leader remembers between its looks. Only the goroutine that looks uses it.
type term struct {
	api       *client.Client
	collector overview.Collector
	previous  map[string]doctor.Subject // of the last look, by key
	probed    time.Time                 // when the certificates were read
	outlook
}

// An outlook is the result of a term's looks so far. Its maps and slices are never modified.
type outlook struct {
	began, looked time.Time
	findings      []doctor.Finding
	observations  map[string]observation // by name
	expiries      map[string]time.Time   // of certificates, by address
}

type observation struct {
	value   string
	since   time.Time
	changed bool
}

func (w *Watcher) watch(ctx context.Context, api *client.Client) {
	var t *term
	for sleep.For(ctx, period) == nil {
		switch {
		case !w.leads():
			t = nil
			w.publish(outlook{})
		case t == nil:
			t = &term{api: api, outlook: outlook{began: time.Now()}}
		case time.Since(t.began) >= settle-period:
			if err := w.look(ctx, t); err != nil { // the next look repeats it
				w.Log.Debug("cannot record events", "err", err)
			}
		}
	}
}

// look judges the cluster, and records the changes since the last recorded events. If any evidence is
// unavailable it records nothing, because the subjects of that evidence would seem to be gone.
func (w *Watcher) look(ctx context.Context, t *term) error {
	ctx, cancel := context.WithTimeout(ctx, lookTimeout)
	defer cancel()
	evidence := t.collector.Ask(ctx, t.api)
	if evidence.Refusal != nil {
		return evidence.Refusal
	}
	if w.Expiries != nil && time.Since(t.probed) > probePeriod {
		w.probe(ctx, t, evidence.Addresses())
	}
	if evidence.Watch != nil { // the evidence was collected before the probe, so update its certificates
		evidence.Watch.Certificates = t.certificates()
	}
	verdict := doctor.Assess(evidence)
	t.observe(verdict.Observed)

	var events []fsm.Event
	err := w.Metadata.ReadLocal(func(s *fsm.State) error {
		events = t.changes(w.log.read(s), verdict.Subjects)
		return nil
	})
	if err == nil && len(events) > 0 {
		_, err = w.Metadata.Do(ctx, fsm.RecordEvents{Events: events})
	}
	if err != nil {
		return err
	}
	t.looked, t.findings = time.Now(), verdict.Findings()
	w.publish(t.outlook)
	return w.sampleUse(ctx, evidence.Pools.Pools)
}

// probe reads the certificates that the roles present. The metadata knows only those of enrolled machines.
func (w *Watcher) probe(ctx context.Context, t *term, addresses []string) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	t.expiries, t.probed = w.Expiries(ctx, addresses), time.Now()
}

// observe replaces the observations. Those whose value is the same keep their time.
func (t *term) observe(values map[string]string) {
	next := make(map[string]observation, len(values))
	for name, value := range values {
		o, seen := t.observations[name]
		if !seen || o.value != value {
			o = observation{value, time.Now(), seen}
		}
		next[name] = o
	}
	t.observations = next
}

func (o outlook) certificates() map[string]uint64 {
	ends := make(map[string]uint64)
	for address, end := range o.expiries {
		ends[address] = uint64(max(0, end.UnixMicro()))
	}
	return ends
}

func (w *Watcher) publish(o outlook) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.last = o
}

// Findings returns the findings of the last look. current is false unless this server leads, and has
// judged the cluster within the last minute.
func (w *Watcher) Findings() (findings []doctor.Finding, current bool) {
	w.mu.Lock()
	last := w.last
	w.mu.Unlock()
	return last.findings, time.Since(last.looked) < maxBlind && w.leads()
}

// Watch returns the history that doctor needs, without the failing jobs. Ages end at the last look, so
// that time in which the leader could not look does not count.
func (w *Watcher) Watch() (client.WatchReply, error) {
	w.mu.Lock()
	last := w.last
	reply := client.WatchReply{DeliveryFailure: w.delivery.text(), HeartbeatFailure: w.heartbeat.text()}
	w.mu.Unlock()
	reply.Term, reply.Certificates = micros(last.looked.Sub(last.began)), last.certificates()
	for _, name := range slices.Sorted(maps.Keys(last.observations)) {
		o := last.observations[name]
		reply.Observations = append(reply.Observations, client.Observation{Name: name, Value: o.value, Age: micros(last.looked.Sub(o.since)), Changed: o.changed})
	}
	err := w.Metadata.ReadLocal(func(s *fsm.State) error {
		reply.HeartbeatSuspended = s.Heartbeat().Suspended
		open := w.log.read(s)
		for _, key := range slices.Sorted(maps.Keys(open)) {
			e := open[key]
			reply.Open = append(reply.Open, client.OpenEvent{Key: key, Severity: string(e.Severity), What: e.What, Age: micros(ageOf(e))})
		}
		return nil
	})
	return reply, err
}

func micros(d time.Duration) uint64 { return uint64(max(0, d.Microseconds())) }
