package history

import (
	"os"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/latency"
)

// Leadership finds the times in which the cluster had no leader. Its methods may be called concurrently.
//
// A server that knows no leader may merely be cut off. So such a time counts only if it ends with this server's own
// election, which it could not have won with an outdated log.
type Leadership struct {
	mu      sync.Mutex
	led     time.Time // when this server last knew a leader; zero if it never has
	pending figures   // only its outages are used
}

// confirmation is how long a server must have led before its outages count. A leader that was frozen takes a moment
// to notice its successor.
const confirmation = 2 * time.Second

// NewLeadership continues from the time at which the server of a store last knew a leader.
func NewLeadership(s *Store, now time.Time) *Leadership {
	led := s.Recorded(now)
	if info, err := os.Stat(s.path); err == nil && !led.IsZero() && info.ModTime().After(led) {
		led = info.ModTime()
	}
	return &Leadership{led: led}
}

// Save stores that time as the modification time of the store's file, which also works on a full disk. The caller
// must call it after each Flush and Close.
func (l *Leadership) Save(s *Store) {
	l.mu.Lock()
	led := l.led
	l.mu.Unlock()
	_ = os.Chtimes(s.path, time.Time{}, led) // NewLeadership falls back to the newest frame
}

// Observe records that the cluster has a leader, which may be this server.
func (l *Leadership) Observe(now time.Time, self bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch lapse := now.Sub(l.led); {
	case !self:
		l.pending.outages = nil
	case !l.led.IsZero() && lapse > latency.MinOutage:
		l.pending.addOutages(Outage{Kind: Leaderless, From: now.Add(-lapse), To: now}) // the wall clock may have jumped
	}
	l.led = now
}

// Take returns the outages that it has not returned before.
func (l *Leadership) Take() []Outage {
	l.mu.Lock()
	defer l.mu.Unlock()
	outages := l.pending.outages
	if len(outages) == 0 || l.led.Sub(outages[len(outages)-1].To) < confirmation {
		return nil
	}
	l.pending.outages = nil
	return outages
}
