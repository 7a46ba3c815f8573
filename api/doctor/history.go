package doctor

import (
	"math"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// A history answers how long something has lasted, from the leader's observations and open events. Each
// question is also a request to the leader to observe that value.
type history struct {
	known    bool // the leader supplies a history
	seen     map[string]client.Observation
	open     map[string]client.OpenEvent
	observed map[string]string
}

func newHistory(w *client.WatchReply) history {
	h := history{known: w != nil, seen: make(map[string]client.Observation), open: make(map[string]client.OpenEvent), observed: make(map[string]string)}
	if w == nil {
		return h
	}
	for _, o := range w.Observations {
		h.seen[o.Name] = o
	}
	for _, event := range w.Open {
		h.open[event.Key] = event
	}
	return h
}

// observe returns how long the leader has seen value under a name, and whether it saw another one before.
func (h history) observe(name, value string) (unchanged time.Duration, changed bool) {
	h.observed[name] = value
	o, seen := h.seen[name]
	if o.Value != value {
		return 0, seen
	}
	return micros(o.Age), o.Changed
}

// age returns how long a finding has been of its present kind, with its present cause.
func (h history) age(s Subject) time.Duration {
	age, _ := h.observe("finding "+s.Key, s.Title+"\n"+s.Reason)
	if !h.known {
		return math.MaxInt64
	}
	if event := h.open[s.Key]; event.What == s.Title { // it may be older than the leader's term
		age = max(age, micros(event.Age))
	}
	return age
}

// isOpen reports whether the event log has an open event for key.
func (h history) isOpen(key string) bool {
	_, open := h.open[key]
	return open
}

// stalled reports whether a job's progress has been the same for limit, and if so for how long. key is
// that of the finding. A stall that an earlier leader has reported lasts until this one sees progress.
func (h history) stalled(key, progress string, limit time.Duration) (time.Duration, bool) {
	unchanged, changed := h.observe("progress "+key, progress)
	if event, open := h.open[key]; open && !changed {
		unchanged = max(unchanged, limit+micros(event.Age))
	}
	return unchanged.Round(time.Second), unchanged >= limit
}

func micros(n uint64) time.Duration { return time.Duration(n) * time.Microsecond }
