package events

import (
	"context"
	"time"

	"github.com/localsnap/localsnap/chunkserver/sleep"
	"github.com/localsnap/localsnap/fsm"
)

const (
	beatPeriod = time.Minute
	// maxUndelivered is how long deliveries may fail before the heartbeat stops.
	maxUndelivered = 3 * time.Minute
)

// beat calls the heartbeat URL while this server is the leader. It skips the call if a fault would not
// reach the operator, so that the monitor raises the alarm instead.
func (w *Watcher) beat(ctx context.Context) {
	var next time.Time
	for sleep.For(ctx, period) == nil {
		var h fsm.Heartbeat
		_ = w.Metadata.ReadLocal(func(s *fsm.State) error { h = s.Heartbeat(); return nil }) // the server exits if its state stays unreadable
		switch {
		case h.URL == "" || h.Suspended || !w.leads():
			w.record(&w.heartbeat, nil)
		case time.Now().Before(next), !w.vigilant():
		default:
			began := time.Now()
			err := w.ping(ctx, h.URL)
			w.record(&w.heartbeat, err)
			next = began.Add(max(beatPeriod, retryAfter(err)))
		}
	}
}

// vigilant reports whether this server judges the cluster, and its messages arrive.
func (w *Watcher) vigilant() bool {
	_, current := w.Findings()
	w.mu.Lock()
	defer w.mu.Unlock()
	return current && (w.delivery.err == nil || time.Since(w.delivery.since) < maxUndelivered)
}
