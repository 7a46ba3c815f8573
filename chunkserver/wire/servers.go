package wire

import (
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"
)

// Servers finds the metadata leader for a chunkserver or gateway. It knows the configured control
// addresses and those that a leader last announced. It is safe for concurrent use.
type Servers struct {
	first []string

	mu         sync.Mutex
	named      []string
	found      string    // the last leader found
	lastLogged time.Time // when the missing leader was last logged; zero after finding one
}

// logInterval is the interval between log messages about a missing leader.
const logInterval = time.Minute

// NewServers returns a Servers seeded with the addresses of some of the cluster's servers.
func NewServers(addresses []string) *Servers { return &Servers{first: addresses} }

// Learn records the servers that the leader announced.
func (s *Servers) Learn(h Heard) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.named = h.Servers
}

// Told returns the level at which to log a failed search for the leader: Info the first time and
// once per minute, and Debug otherwise.
func (s *Servers) Told(now time.Time) slog.Level {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.lastLogged.IsZero() && now.Sub(s.lastLogged) < logInterval {
		return slog.LevelDebug
	}
	s.lastLogged = now
	return slog.LevelInfo
}

// Seek calls each server in turn until call reports that it found the leader, and returns that
// call's error. If a server redirects to the leader, Seek tries that address next. If no server is
// the leader, it returns all errors.
//
// Seek tries the previous leader last, even if redirected to it. That server may be stalled, and a
// call to it would use up the time that a new leader allows for reconnecting.
func (s *Servers) Seek(call func(address string) (found bool, err error)) (found bool, err error) {
	s.mu.Lock()
	lost := s.found
	queue := slices.Concat(s.named, s.first)
	s.mu.Unlock()
	if lost != "" {
		queue = append(slices.DeleteFunc(queue, func(address string) bool { return address == lost }), lost)
	}
	var failures []error
	tried := make(map[string]bool)
	for len(queue) > 0 {
		address := queue[0]
		queue = queue[1:]
		if tried[address] {
			continue
		}
		tried[address] = true
		found, err := call(address)
		if found {
			s.mu.Lock()
			s.found, s.lastLogged = address, time.Time{}
			s.mu.Unlock()
			return true, err
		}
		failures = append(failures, err)
		if leader := leaderOf(err); leader != "" && leader != lost {
			queue = slices.Insert(queue, 0, leader)
		}
	}
	return false, errors.Join(failures...)
}
