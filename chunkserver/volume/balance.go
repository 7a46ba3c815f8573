package volume

import (
	"maps"
	"sync"
	"time"
)

// This file diverts reads from a busy local secondary to the primary. Primaries are spread over all
// drives, so the random reads of one client then use all hard disks instead of one. The primary can
// serve every read, so the choice affects only the speed.

const (
	// Reads are diverted only from a drive that has minQueue of them in flight, and that needs minSeek
	// per read beyond the time that the data would take on a link of 1 GbE. An SSD does not, and neither
	// does a hard disk that streams.
	minQueue    = 2
	minSeek     = 1500 * time.Microsecond
	timePerByte = 9 * time.Nanosecond

	// costSmoothing is the number of reads over which a source's cost is averaged.
	costSmoothing = 32
	// costExpiry is how long an unused primary keeps its cost. One read then measures it again.
	costExpiry = 2 * time.Second

	// divertTimeout is how long a diverted read may take before it returns to the local secondary.
	divertTimeout = time.Second
)

// A source is a chunkserver from which the session reads.
type source struct {
	inFlight int
	since    time.Time     // when the last read ended, or the first of those in flight began
	cost     time.Duration // moving average of the time between two replies, while reads are in flight
	size     int           // moving average of the bytes per read
}

// wait estimates how long another read would take.
func (s *source) wait() time.Duration { return time.Duration(s.inFlight+1) * s.cost }

// seeks reports whether the source behaves like a hard disk under random reads.
func (s *source) seeks() bool { return s.cost >= minSeek+time.Duration(s.size)*timePerByte }

// balancer measures a session's reads by chunkserver. The zero value is ready for use.
type balancer struct {
	mu      sync.Mutex
	sources map[string]*source // by address
}

func (b *balancer) sourceLocked(address string) *source {
	s := b.sources[address]
	if s == nil {
		if b.sources == nil {
			b.sources = make(map[string]*source)
		}
		s = new(source)
		b.sources[address] = s
	}
	return s
}

// prefersPrimary reports whether the primary would answer a read sooner than the local secondary.
func (b *balancer) prefersPrimary(local, primary string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	near := b.sourceLocked(local)
	if near.inFlight < minQueue || !near.seeks() {
		return false
	}
	far := b.sourceLocked(primary)
	silent := time.Since(far.since)
	switch {
	case far.inFlight == 0 && silent > costExpiry:
		far.cost = near.cost
	case far.inFlight > 0 && silent > near.wait(): // it may have stalled
		return false
	}
	return far.wait() < near.wait()
}

// begin records that a read is sent to a chunkserver. The caller must call end.
func (b *balancer) begin(address string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	s := b.sourceLocked(address)
	if s.inFlight == 0 {
		s.since = time.Now()
	}
	s.inFlight++
}

// end records the reply to a read of n bytes, or its failure.
func (b *balancer) end(address string, n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	s, now := b.sourceLocked(address), time.Now()
	s.inFlight--
	// The limit keeps a single pause of an SSD from looking like seeks.
	cost := min(now.Sub(s.since), 4*max(s.cost, minSeek))
	s.cost += (cost - s.cost) / costSmoothing
	s.size += (n - s.size) / costSmoothing
	s.since = now
}

// avoid stops the diversion to a primary that has failed a read, until its cost expires.
func (b *balancer) avoid(primary string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.sourceLocked(primary).cost = costExpiry
}

// forgetIdle drops the sources without reads in flight, which may have left the cluster.
func (b *balancer) forgetIdle() {
	b.mu.Lock()
	defer b.mu.Unlock()
	maps.DeleteFunc(b.sources, func(_ string, s *source) bool { return s.inFlight == 0 })
}

// diverts reports whether the next attempt goes to the primary although the local secondary could serve
// it. A read that continues the previous one stays, because the local drive has read ahead.
func (e *chunkRequest) diverts(local, primary string) bool {
	v := e.volume
	sequential := v.readEnd.Load() == e.position()
	return !sequential && !e.retried && v.session.balancer.prefersPrimary(local, primary)
}

// position returns the request's chunk index and offset as one number.
func (e *chunkRequest) position() uint64 { return uint64(e.index)<<32 | uint64(e.off) }

// beginAttempt tells the balancer that an attempt is sent, if the request is one that it balances.
func (e *chunkRequest) beginAttempt() {
	if e.mayBeLocal() {
		e.volume.readEnd.Store(e.position() + uint64(e.n))
		e.volume.session.balancer.begin(e.source)
	}
}

// endAttempt must follow each beginAttempt.
func (e *chunkRequest) endAttempt() {
	if e.mayBeLocal() {
		e.volume.session.balancer.end(e.source, int(e.n))
	}
}
