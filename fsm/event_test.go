package fsm

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/integration/testkit/tier"
)

func TestEventsAreMergedAndBounded(t *testing.T) {
	t.Parallel()
	f := open(t)
	events := func() []Event { return ask(t, f, func(s *State) ([]Event, error) { return s.Events(), nil }) }
	flap := func(at uint64) RecordEvents {
		return RecordEvents{Events: []Event{{Key: "a", What: "down", Open: true, Time: at}, {Key: "a", What: "back", Time: at + 1}}}
	}
	do(t, f, Upgrade{Format: Format}, flap(10), flap(20), flap(20), flap(30))
	want := Event{Number: 6, Key: "a", What: "back", Time: 31, First: 11, Count: 3, Repeats: &Repeats{Earlier: []Occurrence{{Time: 11}, {Time: 21}}}}
	if got := events(); len(got) != 2 || !reflect.DeepEqual(got[1], want) {
		t.Errorf("after three flaps and a retry: %+v", got)
	}
	do(t, f, flap(30+mergeWithin))
	if got := events(); len(got) != 4 || got[3].Count != 1 {
		t.Errorf("after a quiet hour: %+v", got)
	}
	var many RecordEvents
	for i := range MaxEvents {
		many.Events = append(many.Events, Event{Key: fmt.Sprint(i)})
	}
	do(t, f, many)
	if got := events(); len(got) != MaxEvents || got[0].Key != "0" {
		t.Errorf("%d events are retained, from %+v", len(got), got[0])
	}
}

// Each deletion records an event, so finding its earlier occurrence must not scan the others.
func TestRecurrenceIsFoundWithoutAScan(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	f := open(t)
	note := func(i int, at uint64) RecordEvents {
		return RecordEvents{Actor: fmt.Sprint("user", i%5), Events: []Event{{What: fmt.Sprint("deleted /v", i), Time: at}}}
	}
	do(t, f, Upgrade{Format: 16})
	for i := range maxActivity {
		do(t, f, note(i, 1))
	}
	do(t, f, Upgrade{Format: Format})

	before, _ := f.Accesses()
	do(t, f, note(maxActivity-1, 2), note(maxActivity, 2))
	events := ask(t, f, func(s *State) ([]Event, error) { return s.Events(), nil })
	if after, _ := f.Accesses(); after-before > maxActivity/2 {
		t.Errorf("two events have read %d records", after-before)
	}
	if merged := events[len(events)-2]; len(events) != maxActivity || merged.Count != 2 {
		t.Errorf("%d events are retained, and the repeated one is %+v", len(events), merged)
	}
}

func TestRepeatedEventKeepsTimesAndSeverity(t *testing.T) {
	t.Parallel()
	f := open(t)
	record := func(at uint64, severity Severity) Event {
		do(t, f, RecordEvents{Events: []Event{{What: "off", Why: fmt.Sprint(at), Severity: severity, Time: at}}})
		return ask(t, f, func(s *State) (Event, error) { return s.Events()[0], nil })
	}

	do(t, f, Upgrade{Format: 10})
	record(1, Note)
	if e := record(2, Note); e.Repeats != nil {
		t.Errorf("format 10 has %+v", e.Repeats)
	}

	do(t, f, Upgrade{Format: Format})
	record(3, Warning)
	e := record(4, Note)
	if got := e.Occurrences(); !slices.Equal(got, []Occurrence{{1, Note}, {2, Note}, {3, Warning}, {4, Note}}) {
		t.Errorf("the occurrences are %v", got)
	}

	for n := range uint64(maxOccurrences) {
		e = record(100+n, Note)
	}
	if got := e.Occurrences(); len(got) != 1+maxOccurrences || got[0].Time != 1 || got[1].Time != 100 {
		t.Errorf("beyond the bound, the occurrences are %v", got)
	}
	if e.Highest() != Warning || e.Why != "3" {
		t.Errorf("the notes have hidden the warning: %+v", e)
	}
}

func TestUndeliveredEvents(t *testing.T) {
	t.Parallel()
	f := open(t)
	record := func(what string, severity Severity) Command {
		return RecordEvents{Events: []Event{{What: what, Severity: severity}}}
	}
	do(t, f, Upgrade{Format: Format})
	for _, step := range []struct {
		command Command
		want    string
	}{
		{record("a", Problem), ""}, {SetWebhook{"http://one"}, ""}, {record("b", Problem), "b"}, {record("c", Note), "b"},
		{record("d", Resolved), "bd"}, {SetWebhook{"http://two"}, "bd"}, {RecordDelivery{2}, "d"}, {RecordDelivery{1}, "d"},
		{SetWebhook{}, ""}, {SetWebhook{"http://one"}, ""},
		{record("e", Warning), "e"}, {RecordEvents{Events: []Event{{What: "e", Severity: Note, Time: 1}}}, "e"},
	} {
		do(t, f, step.command)
		got := ""
		for _, e := range ask(t, f, func(s *State) ([]Event, error) { return s.Undelivered(), nil }) {
			got += e.What
		}
		if got != step.want {
			t.Errorf("after %+v: %q, want %q", step.command, got, step.want)
		}
	}
}

func TestActivityDisplacesNoFailure(t *testing.T) {
	t.Parallel()
	f := open(t)
	flood := RecordEvents{Actor: "eve"}
	for i := range 2 * MaxEvents {
		flood.Events = append(flood.Events, Event{Severity: Note, What: fmt.Sprint(i)})
	}
	failure := func(what string) Command { return RecordEvents{Events: []Event{{Severity: Problem, What: what}}} }
	do(t, f, Upgrade{Format: Format}, failure("first"), RecordEvents{Actor: "ann", Events: flood.Events[:1]}, flood, failure("last"))
	events := ask(t, f, func(s *State) ([]Event, error) { return s.Events(), nil })
	if len(events) != 3+maxActorActivity || events[0].What != "first" || events[1].Actor != "ann" {
		t.Errorf("%d events remain, beginning with %+v", len(events), events[:2])
	}
}

func TestOutageEvent(t *testing.T) {
	t.Parallel()
	const second = 1_000_000
	for name, c := range map[string]struct {
		tick Tick // follows one at clock 10 s and time 1,000 s
		want Severity
	}{
		"an election":       {Tick{Clock: 20 * second, Time: 1012 * second, First: true}, ""},
		"a jump of a clock": {Tick{Clock: 20 * second, Time: 9000 * second, Fresh: true}, ""},
		"a short restart":   {Tick{Clock: 20 * second, Time: 1030 * second, First: true, Fresh: true}, Note},
		"a power failure":   {Tick{Clock: 20 * second, Time: 9000 * second, First: true}, Warning},
	} {
		m := &mover{T: t, f: twoPools(t)}
		m.do(Tick{Clock: 10 * second, Time: 1000 * second, First: true, Fresh: true}, c.tick)
		m.view(func(s *State) {
			var got Severity
			for _, e := range s.Events() {
				got += e.Severity
			}
			if got != c.want {
				t.Errorf("%s: event %q, want %q", name, got, c.want)
			}
		})
	}
}

func TestNotesDisplaceNoOpenFault(t *testing.T) {
	t.Parallel()
	m := &mover{T: t, f: twoPools(t)}
	events := []Event{{Key: "open", Open: true, Severity: Problem}, {Key: "ended", Open: true, Severity: Problem, What: "down"}, {Key: "ended", Severity: Resolved}}
	for i := range MaxEvents {
		events = append(events, Event{Key: "note", Severity: Note, What: fmt.Sprint(i)})
	}
	m.do(RecordEvents{Events: events})
	m.view(func(s *State) {
		if all := s.Events(); len(all) != MaxEvents || all[0].Key != "open" || all[1].Key != "note" {
			t.Errorf("%d events, beginning with %+v", len(all), all[:2])
		}
	})
}

func TestNotesDisplaceNoFailedBackup(t *testing.T) {
	t.Parallel()
	m := &mover{T: t, f: twoPools(t)}
	flood := func(at uint64) (oldest Event) {
		var notes []Event
		for i := range MaxEvents {
			notes = append(notes, Event{Severity: Note, What: fmt.Sprint(i), Time: at})
		}
		m.do(RecordEvents{Events: notes})
		m.view(func(s *State) { oldest = s.Events()[0] })
		return oldest
	}
	m.do(RecordEvents{Events: []Event{{Key: "backup", Severity: Problem, Time: 1}}})
	if got := flood(incidentLife); got.Key != "backup" {
		t.Errorf("within a week, the oldest event is %+v", got)
	}
	if got := flood(2 * incidentLife); got.Key == "backup" {
		t.Error("the failure remains after two weeks")
	}
}

func TestWebhookReceivesTheNoteOfAMove(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format}, SetWebhook{"http://one"}, RecordEvents{Events: []Event{{Key: moveEventKey, Severity: Note}}})
	if got := ask(t, f, func(s *State) ([]Event, error) { return s.Undelivered(), nil }); len(got) != 1 {
		t.Errorf("the undelivered events are %+v", got)
	}
}
