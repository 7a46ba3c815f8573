package latency

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// bounds holds the upper limits of the buckets in microseconds: 32, 48, 64, 96 and so on, up to 27 minutes. The
// last bucket also takes all longer requests.
var bounds = func() (all [52]uint64) {
	for i := range all {
		all[i] = uint64(32+16*(i%2)) << (i / 2)
	}
	return all
}()

// A Meter times requests, and notices those that do not complete. The zero value is ready for concurrent use.
//
// It keeps no list of the requests in flight. It only counts them in two generations. Each reading starts a new
// generation, unless the older one still has requests. Those have then waited at least since the current one began.
type Meter struct {
	counts [len(bounds)]atomic.Uint64
	total  atomic.Uint64 // microseconds
	worst  worstLog

	current  atomic.Uint32 // index of the current generation
	inFlight [2]atomic.Int64

	reading sync.Mutex
	since   time.Time // when the current generation began
}

// A Request is one that is being timed.
type Request struct {
	began      time.Time
	delay      time.Duration
	generation uint32
}

// Begin starts timing a request, which a rate limit may already have delayed. The caller must call End.
func (m *Meter) Begin(delay time.Duration) Request {
	r := Request{time.Now(), delay, m.current.Load()}
	m.inFlight[r.generation].Add(1)
	return r
}

// End counts a request, whether it has succeeded or not, and returns the time since Begin.
func (m *Meter) End(r Request) time.Duration {
	served := time.Since(r.began)
	took := r.delay + served
	bucket, _ := slices.BinarySearch(bounds[:len(bounds)-1], uint64(took.Microseconds()))
	m.counts[bucket].Add(1)
	m.total.Add(uint64(took.Microseconds()))
	m.inFlight[r.generation].Add(-1)

	m.worst.addRequest(took)
	if served > MinOutage {
		m.worst.addHang(r.began)
	}
	return served
}

// Worst returns the next report of the longest waits.
func (m *Meter) Worst() Worst { return m.worst.report() }

// Read returns all requests so far. It reports a request as waiting from the second reading that finds it in flight.
func (m *Meter) Read() Timings {
	t := Timings{Counts: make(map[uint64]uint64), Total: m.total.Load(), Waiting: uint64(m.longestWait().Microseconds())}
	for i := range m.counts {
		if n := m.counts[i].Load(); n > 0 {
			t.Counts[bounds[i]] = n
		}
	}
	return t
}

// longestWait returns a lower bound of the age of the oldest request in flight.
func (m *Meter) longestWait() time.Duration {
	m.reading.Lock()
	defer m.reading.Unlock()
	older := 1 - m.current.Load()
	if m.inFlight[older].Load() > 0 {
		return time.Since(m.since)
	}
	m.current.Store(older)
	m.since = time.Now()
	return 0
}
