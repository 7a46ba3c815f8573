package fsm

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"iter"
	"slices"
)

// maxOccurrences is the number of occurrences of an event that keep their time, besides the first one.
const maxOccurrences = 64

// Repeats describes the occurrences that an event has replaced.
type Repeats struct {
	Earlier []Occurrence // the first one and the latest ones, oldest first
	Highest Severity     // of all of them, including those that Earlier omits
}

// Occurrence is one time at which an event was recorded.
type Occurrence struct {
	Time     uint64
	Severity Severity
}

func (s Severity) exceeds(other Severity) bool {
	ascending := []Severity{Note, Resolved, Warning, Problem}
	return slices.Index(ascending, s) > slices.Index(ascending, other)
}

// Highest returns the highest severity of all occurrences of e.
func (e Event) Highest() Severity {
	if e.Repeats != nil && e.Repeats.Highest.exceeds(e.Severity) {
		return e.Repeats.Highest
	}
	return e.Severity
}

// Occurrences returns the retained occurrences of e, oldest first. Before format 11, those are the first and the last.
func (e Event) Occurrences() []Occurrence {
	var earlier []Occurrence
	switch {
	case e.Repeats != nil:
		earlier = slices.Clone(e.Repeats.Earlier)
	case e.Count > 1:
		earlier = []Occurrence{{e.First, e.Severity}}
	}
	return append(earlier, Occurrence{e.Time, e.Severity})
}

// subject returns the text that all occurrences of an event have in common.
func (e Event) subject() string { return cmp.Or(e.Topic, e.What) }

// recurrence returns a hash that all occurrences of an event have in common. Other events rarely have it.
func (e Event) recurrence() string {
	sum := sha256.New()
	for _, field := range []string{e.Key, e.Actor, e.subject()} {
		add(sum, []byte(string([]rune(field)))) // replaces invalid UTF-8 as the stored record does
	}
	return string(sum.Sum(nil)[:8])
}

func (e Event) recurrenceEntry() indexEntry {
	return indexEntry{index: byRecurrence, key: e.recurrence() + number(e.Number)}
}

// recentEvent returns the event that e replaces.
func (s *State) recentEvent(e Event) (Event, bool) {
	for old := range s.eventsLike(e) {
		same := old.Key == e.Key && old.Actor == e.Actor && old.subject() == e.subject()
		if same && e.Time < old.Time+mergeWithin {
			return old, true
		}
	}
	return Event{}, false
}

// eventsLike yields the earlier occurrences of e and a few other events, oldest first.
func (s *State) eventsLike(e Event) iter.Seq[Event] {
	return func(yield func(Event) bool) {
		if s.hasIndex(byRecurrence) {
			s.scan(byRecurrence, e.recurrence(), "", func(number, _ []byte) bool { return yield(indexed[Event](s, number)) })
			return
		}

		subject := marshalJSON(e.subject()) // the formats without byRecurrence store all events as JSON
		c := s.bucket(e.table()).cursor()
		for key, data := c.First(); key != nil; key, data = c.Next() {
			if bytes.Contains(data, subject) && !yield(parse[Event](data)) {
				return
			}
		}
	}
}

// mergeEvent returns the event that replaces old, which has recurred as e.
func (s *State) mergeEvent(old, e Event) Event {
	e.First, e.Count = old.First, old.Count+1
	if s.Format() < 11 {
		return e
	}

	earlier := old.Occurrences()
	if len(earlier) > maxOccurrences {
		earlier = slices.Delete(earlier, 1, 2)
	}
	e.Repeats = &Repeats{Earlier: earlier, Highest: old.Highest()}

	// An open event describes the present. Any other describes its worst occurrence.
	if !e.Open && old.Highest().exceeds(e.Severity) {
		e.Why, e.Do = old.Why, old.Do
		w := s.Webhook()
		undelivered := w.URL != "" && w.Delivered < old.Number
		if undelivered && e.Severity == Note { // the webhook would skip it
			e.Severity = old.Severity
		}
	}
	return e
}
