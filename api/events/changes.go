package events

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/fsm"
)

// maxOpen limits the open events, so that they cannot push each other out of the log.
const maxOpen = fsm.MaxEvents / 2

// openEvents caches the open events of the log.
type openEvents struct {
	mu    sync.Mutex
	last  uint64 // State.LastEvent when byKey was read
	byKey map[string]fsm.Event
}

// read returns the open events by key. The caller must not modify them.
func (o *openEvents) read(s *fsm.State) map[string]fsm.Event {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.byKey != nil && o.last == s.LastEvent() {
		return o.byKey
	}
	o.last, o.byKey = s.LastEvent(), make(map[string]fsm.Event)
	for _, e := range s.Events() {
		delete(o.byKey, e.Key)
		if e.Open {
			o.byKey[e.Key] = e
		}
	}
	return o.byKey
}

// changes returns the events to record, so that the log's open events match subjects. A change is recorded
// once two consecutive looks at the cluster have found it.
func (t *term) changes(open map[string]fsm.Event, subjects []doctor.Subject) (events []fsm.Event) {
	room := maxOpen - len(open)
	current := make(map[string]doctor.Subject)
	for _, s := range withVanished(subjects, open) {
		current[s.Key] = s
		last, isOpen := open[s.Key]
		before := t.previous[s.Key]
		sameKind := before.Title == s.Title || !isOpen && before.Severity == s.Severity // a failure may alternate between forms
		lasting := s.Immediate || before.Key != "" && before.Status == s.Status && sameKind
		switch {
		case s.Status == doctor.Quiet, s.Status == doctor.Absorbed, s.Status == doctor.Unknown, !lasting:
		case s.Status == doctor.Sound, s.Status == doctor.Reported && s.Severity == doctor.Note:
			if isOpen {
				events = append(events, resolution(last, s.Title))
			}
		case isOpen && last.What == s.Title && last.Severity == severityOf(s):
		case isOpen:
			events = append(events, opening(s))
		case room > 0:
			room--
			events = append(events, opening(s))
		}
	}
	t.previous = current
	return events
}

// withVanished adds a sound subject for each open event whose subject no longer exists, so that the event
// is resolved.
func withVanished(subjects []doctor.Subject, open map[string]fsm.Event) []doctor.Subject {
	vanished := maps.Clone(open)
	for _, s := range subjects {
		delete(vanished, s.Key)
	}
	for _, key := range slices.Sorted(maps.Keys(vanished)) {
		subjects = append(subjects, doctor.Subject{Finding: doctor.Finding{Key: key, Title: vanishedTitle(open[key])}, Status: doctor.Sound})
	}
	return subjects
}

// memberKey matches the key of a finding that a node, a drive or a server is down. Each member of the
// cluster has a subject with that key, also while it is sound.
var memberKey = regexp.MustCompile(`^(node|drive|server) \S+$`)

// vanishedTitle announces the end of an event whose subject the checks no longer see.
func vanishedTitle(open fsm.Event) string {
	if memberKey.MatchString(open.Key) {
		return open.Key + " was removed from the cluster"
	}
	return "no longer applies: " + open.What
}

func severityOf(s doctor.Subject) fsm.Severity {
	if s.Status == doctor.Logged {
		return fsm.Note
	}
	return fsm.Severity(s.Severity)
}

// opening returns the event that reports the finding of s.
func opening(s doctor.Subject) fsm.Event {
	e := fsm.Event{Key: s.Key, Open: true, Severity: severityOf(s), What: s.Title, Why: s.Why, Time: now()}
	if s.What != s.Title {
		e.Why = fmt.Sprintf("%.600s. %s", strings.TrimSuffix(s.What, "."), s.Why)
	}

	steps := s.Steps()
	for i := range steps {
		steps[i] = strings.ReplaceAll(steps[i], "\n", " ") // a name must not begin a step of its own
	}
	e.Do = strings.Join(steps, "\n")
	return e
}

// resolution returns the event that ends open.
func resolution(open fsm.Event, what string) fsm.Event {
	e := fsm.Event{Key: open.Key, Severity: fsm.Resolved, What: what, Why: fmt.Sprint("after ", ageOf(open).Round(time.Second)), Time: now()}
	if open.Severity == fsm.Note {
		e.Severity = fsm.Note
	}
	return e
}

func now() uint64 { return uint64(time.Now().UnixMicro()) }

func ageOf(e fsm.Event) time.Duration { return max(0, time.Since(time.UnixMicro(int64(e.Time)))) }
