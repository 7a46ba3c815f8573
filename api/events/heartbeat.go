package events

import (
	"context"
	"time"

	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// beatPeriod leaves time for an election within the 61 s that Uptime Kuma allows between calls by default.
	beatPeriod = 30 * time.Second
	// electionPoll is how soon a server notices that it was elected.
	electionPoll = time.Second
	// earlyPause is the least time between two early calls of a server that has not judged the cluster in between.
	// Leaders that are replaced before their first look therefore cannot keep the monitor quiet.
	earlyPause = 10 * time.Minute
	// maxUndelivered is how long deliveries may fail before the heartbeat stops.
	maxUndelivered = 3 * time.Minute
)

// beat calls the heartbeat URL while this server is the leader. It skips the call if a fault would not
// reach the operator, so that the monitor raises the alarm instead.
//
// A new leader makes one early call, before it has judged the cluster. The last call of the old
// leader may be almost a period old by then.
func (w *Watcher) beat(ctx context.Context) {
	var due, nextEarly, allowed time.Time // allowed follows the monitor's Retry-After
	led := false
	for sleep.For(ctx, sleep.UntilNext(electionPoll)) == nil {
		now, leads, vigilant := time.Now(), w.leads(), w.vigilant()
		if vigilant {
			nextEarly = now
		}
		early := leads && !led && !now.Before(nextEarly)
		led = leads
		url := w.heartbeatURL()
		switch {
		case url == "" || !leads:
			w.record(&w.heartbeat, nil)
		case now.Before(allowed):
		case early, vigilant && !now.Before(due):
			err := w.ping(ctx, url)
			w.record(&w.heartbeat, err)
			due, allowed = now.Add(beatPeriod), now.Add(retryAfter(err))
			if !vigilant {
				nextEarly = now.Add(earlyPause)
			}
		}
	}
}

// heartbeatURL returns the URL to call, or "" if there is none or the heartbeat is suspended.
func (w *Watcher) heartbeatURL() (url string) {
	_ = w.Metadata.ReadLocal(func(s *fsm.State) error { // the server exits if its state stays unreadable
		if h := s.Heartbeat(); !h.Suspended {
			url = h.URL
		}
		return nil
	})
	return url
}

// vigilant reports whether this server judges the cluster, and its messages arrive.
func (w *Watcher) vigilant() bool {
	_, current := w.Findings()
	w.mu.Lock()
	defer w.mu.Unlock()
	return current && (w.delivery.err == nil || time.Since(w.delivery.since) < maxUndelivered)
}
