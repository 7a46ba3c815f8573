package copyspace

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"
)

const (
	// grantLife is how long a copy may use a grant.
	grantLife = time.Second
	// reportDelay is the time after that until the drives have received the writes and reported their space.
	reportDelay = 2 * time.Second
	// planLife is how long after its last request a copy still counts as running.
	planLife = time.Minute
)

// A Ledger is the leader's record of the grants that the drives may not have reported yet. A new leader can
// start with an empty one, because an election takes about as long as a grant counts.
//
// It also records which copies run. A copy is identified by the ID of the volume that it writes.
type Ledger struct {
	admitting chan struct{} // holds a token while a copy is being admitted

	mu      sync.Mutex
	grants  []grant              // oldest first
	began   time.Time            // of the leader's term
	renewed map[uint64]time.Time // each copy's last request
}

type grant struct {
	class string
	bytes uint64
	time  time.Time
}

// NewLedger returns an empty ledger.
func NewLedger() *Ledger {
	return &Ledger{admitting: make(chan struct{}, 1), began: time.Now(), renewed: make(map[uint64]time.Time)}
}

// BeginTerm lets all copies count as running for a while, because their requests have gone to another leader.
func (l *Ledger) BeginTerm() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.began = time.Now()
}

// Renew records that a copy runs.
func (l *Ledger) Renew(volume uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.renewed, func(_ uint64, last time.Time) bool { return time.Since(last) >= planLife })
	l.renewed[volume] = time.Now()
}

// Runs reports whether a copy still counts as running.
func (l *Ledger) Runs(volume uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return min(time.Since(l.renewed[volume]), time.Since(l.began)) < planLife
}

// Admit calls admit, which checks and records a copy. Calls do not overlap, so each sees all earlier copies.
func (l *Ledger) Admit(ctx context.Context, admit func() error) error {
	select {
	case l.admitting <- struct{}{}:
		defer func() { <-l.admitting }()
		return admit()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Outstanding returns the bytes of the recent grants on a class of drives.
func (l *Ledger) Outstanding(class string) uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.outstanding(class)
}

// outstanding also drops the old grants. mu must be held.
func (l *Ledger) outstanding(class string) (bytes uint64) {
	l.grants = slices.DeleteFunc(l.grants, func(g grant) bool { return time.Since(g.time) > grantLife+reportDelay })
	for _, g := range l.grants {
		if g.class == class {
			bytes += g.bytes
		}
	}
	return bytes
}

// Grant allows a copy to write between least and most bytes, given the [Room] that the drives have reported.
// It returns 0 if they do not fit. final then means that no recent grant is the reason, so the copy must stop.
func (l *Ledger) Grant(class string, room, least, most uint64) (bytes uint64, final bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	outstanding := l.outstanding(class)
	bytes = min(most, room-min(room, outstanding))
	if bytes < least {
		return 0, outstanding == 0
	}
	l.grants = append(l.grants, grant{class, bytes, time.Now()})
	return bytes, false
}
