package fsm

import (
	"fmt"
	"maps"
	"slices"
)

// Event is an entry in the cluster's event log.
type Event struct {
	Number uint64 // increases with each event, also with a merged one

	// Key identifies the subject, such as the state of one drive. If the last event of a Key is Open,
	// its condition still holds.
	Key  string
	Open bool `json:",omitempty"`

	Severity  Severity
	What, Why string
	Do        string `json:",omitempty"` // what the operator should do, one step on each line; since format 8
	Actor     string `json:",omitempty"` // set from RecordEvents.Actor; see activity.go
	Volume    string `json:",omitempty"` // the ID that clients know of the volume that an actor has changed; since format 13

	Time  uint64 // wall clock of the last occurrence, in microseconds since the epoch
	First uint64 // the same for the first one
	Count int    // occurrences that were merged

	Repeats *Repeats `json:",omitempty"` // nil unless it has recurred; since format 11

	// Topic identifies the occurrences of an event that the state machine has worded itself, as What does for all
	// other events. Since format 13.
	Topic string `json:",omitempty"`
}

// Severity is the urgency of an event.
type Severity string

// The severities. The webhook receives all but notes; see moveEventKey for the exception.
const (
	Problem  Severity = "problem"
	Warning  Severity = "warning"
	Resolved Severity = "resolved" // the end of a problem or warning
	Note     Severity = "note"
)

func (Event) table() string { return "events" }
func (e Event) key() []byte { return []byte(number(e.Number)) }

func (e Event) entries() []indexEntry { return append(e.actorEntries(), e.recurrenceEntry()) }

const (
	// MaxEvents is the number of events that the state retains, besides those that have an actor.
	MaxEvents = 1000
	// maxEventText is the number of characters after which an event's texts are cut.
	maxEventText = 1000
	// maxEventSteps is the same for all of its steps together.
	maxEventSteps = 4000
	// mergeWithin is how soon an event must recur to be merged, in microseconds.
	mergeWithin = 3600 * 1_000_000

	// moveEventKey is the Key of the note about a finished move. The webhook receives it, because it reminds the
	// operator to back up the metadata.
	moveEventKey = "move"

	// incidentLife is how long an incident is prominent, in microseconds. maxIncidents bounds their number.
	incidentLife = 7 * 24 * 3600 * 1_000_000
	maxIncidents = 100

	counterEvent counter = "events"
)

// Events lists the retained events, oldest first.
func (s *State) Events() []Event { return all[Event](s) }

// LastEvent returns the highest Number so far, which changes whenever the events do.
func (s *State) LastEvent() uint64 { return s.last(counterEvent) }

// RecordEvents appends events, and drops the oldest beyond MaxEvents. It sets their Number, First, Count
// and Repeats. An event replaces a recent one with the same Key and What.
type RecordEvents struct {
	Events []Event
	Actor  string `json:",omitempty" since:"8,drop"` // the user whose request the events note, if any
}

func (c RecordEvents) apply(s *State) (any, error) {
	s.recordEvents(c.Actor, c.Events...)
	return nil, nil
}

func (s *State) recordEvents(actor string, events ...Event) {
	for _, e := range events {
		e.Key, e.What, e.Why, e.Do = clip(e.Key), clip(e.What), clip(e.Why), s.clipSteps(e.Do)
		e.First, e.Count, e.Actor = e.Time, 1, actor
		e.Repeats = nil
		if old, recurs := s.recentEvent(e); recurs {
			if old.Time == e.Time { // a retry
				continue
			}
			e = s.mergeEvent(old, e)
			remove(s, old)
		}
		e.Number = s.next(counterEvent)
		put(s, e)
	}
	if actor == "" {
		s.dropOldEvents()
	} else {
		s.dropOldActivity(actor)
	}
}

// dropOldEvents removes the oldest events beyond MaxEvents. Since format 9, open faults stay. Since format 10, so do
// recent incidents.
func (s *State) dropOldEvents() {
	var numbers []uint64
	activity := s.activity(allUsers)
	c := s.bucket(Event{}.table()).cursor()
	for key, _ := c.First(); key != nil; key, _ = c.Next() {
		if _, hasActor := slices.BinarySearch(activity, fromNumber(key)); !hasActor {
			numbers = append(numbers, fromNumber(key))
		}
	}
	limit := MaxEvents
	mayStay := func(n uint64) bool {
		e, _ := load[Event](s, Event{Number: n}.key())
		return e.Open || e.isIncident() && s.Format() >= 10
	}
	if s.Format() >= 9 && slices.ContainsFunc(numbers[:max(0, len(numbers)-limit)], mayStay) {
		staying := s.openFaults()
		if s.Format() >= 10 {
			newest, _ := load[Event](s, Event{Number: s.LastEvent()}.key())
			maps.Copy(staying, s.RecentIncidents(newest.Time))
		}
		numbers = slices.DeleteFunc(numbers, func(n uint64) bool { return staying[n] })
		limit -= len(staying)
	}
	s.keepNewestEvents(numbers, limit)
}

// isIncident reports whether e is a problem that no later event resolves, such as a failed manual backup.
func (e Event) isIncident() bool { return e.Severity == Problem && !e.Open }

// RecentIncidents returns the numbers of the problems of the last week that no event resolves, such as failed manual
// backups. Of those with the same What, it returns only the newest.
func (s *State) RecentIncidents(now uint64) map[uint64]bool {
	numbers, seen := make(map[uint64]bool), make(map[string]bool)
	for _, e := range slices.Backward(s.Events()) {
		recent := e.isIncident() && now < e.Time+incidentLife
		if recent && !seen[e.What] && len(numbers) < maxIncidents {
			numbers[e.Number], seen[e.What] = true, true
		}
	}
	return numbers
}

// openFaults returns the numbers of the newest problems and warnings that still hold, up to half of MaxEvents.
func (s *State) openFaults() map[uint64]bool {
	open, superseded := make(map[uint64]bool), make(map[string]bool)
	for _, e := range slices.Backward(s.Events()) {
		if e.Open && e.Severity != Note && !superseded[e.Key] && len(open) < MaxEvents/2 {
			open[e.Number] = true
		}
		superseded[e.Key] = true
	}
	return open
}

// keepNewestEvents removes all but the last limit of some events.
func (s *State) keepNewestEvents(numbers []uint64, limit int) {
	for _, n := range numbers[:max(0, len(numbers)-limit)] {
		remove(s, Event{Number: n})
	}
}

func (s *State) clipSteps(steps string) string {
	if s.Format() < 8 {
		return ""
	}
	return fmt.Sprintf("%.*s", maxEventSteps, steps)
}

func clip(text string) string { return fmt.Sprintf("%.*s", maxEventText, text) }

// Webhook is the receiver of events. Its URL is a credential: it must not appear in logs or errors.
type Webhook struct {
	URL       string // empty if there is none
	Delivered uint64 // the events up to this Number need not be sent
}

var keyWebhook = []byte("webhook")

// Webhook returns the receiver of events.
func (s *State) Webhook() Webhook {
	w, _ := lookUp[Webhook](s.bucket(bucketMeta), keyWebhook)
	return w
}

// Undelivered lists the events that the webhook has yet to receive, oldest first.
func (s *State) Undelivered() (events []Event) {
	w := s.Webhook()
	if w.URL == "" {
		return nil
	}
	for e := range recordsFrom[Event](s, Event{Number: w.Delivered + 1}.key()) {
		if e.Severity != Note || e.Key == moveEventKey {
			events = append(events, e)
		}
	}
	return events
}

// SetWebhook sets the receiver of events, or removes it if URL is empty. A first receiver gets only
// later events. One that replaces another also gets those that are undelivered.
type SetWebhook struct {
	URL string
}

func (c SetWebhook) apply(s *State) (any, error) {
	w := s.Webhook()
	if w.URL == "" {
		w.Delivered = s.last(counterEvent)
	}
	w.URL = c.URL
	putMeta(s, keyWebhook, w)
	return nil, nil
}

// RecordDelivery records that the webhook has received the events up to Number.
type RecordDelivery struct {
	Number uint64
}

func (c RecordDelivery) apply(s *State) (any, error) {
	w := s.Webhook()
	w.Delivered = max(w.Delivered, c.Number)
	putMeta(s, keyWebhook, w)
	return nil, nil
}

// Heartbeat is the monitor that the leader calls periodically. Its URL is a credential, like the webhook's.
type Heartbeat struct {
	URL       string // empty if there is none
	Suspended bool   `json:",omitempty"` // the cluster was revived since the URL was set
}

var keyHeartbeat = []byte("heartbeat")

// Heartbeat returns the cluster's monitor.
func (s *State) Heartbeat() Heartbeat {
	h, _ := lookUp[Heartbeat](s.bucket(bucketMeta), keyHeartbeat)
	return h
}

// SetHeartbeat sets the cluster's monitor, or removes it if URL is empty. It ends a suspension.
type SetHeartbeat struct {
	URL string
}

func (c SetHeartbeat) apply(s *State) (any, error) {
	putMeta(s, keyHeartbeat, Heartbeat{URL: c.URL})
	return nil, nil
}

// suspendHeartbeat stops the calls to the monitor when a cluster is revived from a backup. The revived
// cluster may be a test, and its calls would then hide a failure of the original.
func (s *State) suspendHeartbeat() {
	if h := s.Heartbeat(); h.URL != "" {
		h.Suspended = true
		putMeta(s, keyHeartbeat, h)
	}
}
