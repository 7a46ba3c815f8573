// Package latency measures how long a volume's requests take. A gateway counts them in a [Meter], and sends the
// [Timings] with each heartbeat. The difference of two Timings gives the latency of the time between them.
package latency

import (
	"fmt"
	"maps"
	"slices"
	"time"
)

// Timings counts the completed requests of an attachment. client.Timings documents the fields.
type Timings struct {
	Counts  map[uint64]uint64 `json:",omitempty"`
	Total   uint64            `json:",omitempty"`
	Waiting uint64            `json:",omitempty"`
}

// Since returns the requests that have completed after an earlier reading of the same Meter. It keeps t.Waiting.
func (t Timings) Since(earlier Timings) Timings {
	difference := Timings{Counts: make(map[uint64]uint64), Total: t.Total - min(t.Total, earlier.Total), Waiting: t.Waiting}
	for bound, n := range t.Counts {
		if n > earlier.Counts[bound] {
			difference.Counts[bound] = n - earlier.Counts[bound]
		}
	}
	return difference
}

// Add adds the requests of other, and keeps the longer wait. t must not share its map.
func (t *Timings) Add(other Timings) {
	if t.Counts == nil {
		t.Counts = make(map[uint64]uint64)
	}
	for bound, n := range other.Counts {
		t.Counts[bound] += n
	}
	t.Total += other.Total
	t.Waiting = max(t.Waiting, other.Waiting)
}

// Count returns the number of completed requests.
func (t Timings) Count() (n uint64) {
	for _, count := range t.Counts {
		n += count
	}
	return n
}

// A Summary is the latency of some requests.
type Summary struct {
	Mean time.Duration
	P99  time.Duration // the 99th percentile, rounded up to the bound of its bucket
}

// Summary reports false if no request has completed or is waiting. A request that still waits counts with its wait so
// far, and P99 is at least that wait. A hanging volume would otherwise look idle, or as fast as its other requests.
func (t Timings) Summary() (s Summary, known bool) {
	completed := t.Count()
	all := completed
	if t.Waiting > 0 {
		all++
	}
	if all == 0 {
		return s, false
	}
	var percentile, counted uint64
	for _, bound := range slices.Sorted(maps.Keys(t.Counts)) {
		percentile, counted = bound, counted+t.Counts[bound]
		if counted*100 >= completed*99 {
			break
		}
	}
	mean := max(1, (t.Total+t.Waiting)/all)
	return Summary{Mean: micros(mean), P99: micros(max(percentile, t.Waiting))}, true
}

// Reconcile makes s consistent with the longest of its requests, and returns both. P99 is the upper bound of a bucket, so
// it can exceed the longest request, which is then the better estimate. The longest request is measured separately, and
// may have been missed. It cannot have been shorter than the mean, or than the lower bound of the bucket of P99.
func (s Summary) Reconcile(longest time.Duration) (Summary, time.Duration) {
	bucket, _ := slices.BinarySearch(bounds[:], uint64(s.P99.Microseconds()))
	if bucket > 0 {
		longest = max(longest, micros(bounds[bucket-1]))
	}

	longest = max(longest, s.Mean)
	s.P99 = min(s.P99, longest)
	return s, longest
}

// Text formats a latency of some microseconds with at least two digits, such as "0.42 ms" or "17 s".
func Text(microseconds uint64) string {
	value, unit := float64(microseconds)/1000, "ms"
	if value >= 1000 {
		value, unit = value/1000, "s"
	}
	decimals := 0
	for limit := 10.0; value < limit && decimals < 3; limit /= 10 {
		decimals++
	}
	return fmt.Sprintf("%.*f %s", decimals, value, unit)
}

func micros(n uint64) time.Duration { return time.Duration(n) * time.Microsecond }
