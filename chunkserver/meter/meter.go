// Package meter provides operation counters and latency histograms that cost two atomic additions
// per operation. It does not depend on any metrics format.
package meter

import (
	"math/bits"
	"sync/atomic"
	"time"
)

// Bucket i of a Durations counts latencies up to least << i that exceed the previous bucket's
// bound. The last bucket has no upper bound.
const (
	least   = 16 * time.Microsecond
	buckets = 23 // the highest finite bound is 34 s
)

// Durations is a latency histogram. The zero value is empty and ready for concurrent use.
type Durations struct {
	counts [buckets]atomic.Uint64
	nanos  atomic.Uint64
}

// Add records the latency of one operation.
func (d *Durations) Add(took time.Duration) {
	nanos := uint64(max(took, 0))
	i := bits.Len64((max(nanos, 1) - 1) / uint64(least))
	d.counts[min(i, buckets-1)].Add(1)
	d.nanos.Add(nanos)
}

// Since records an operation that started at began and ends now.
func (d *Durations) Since(began time.Time) { d.Add(time.Since(began)) }

// Distribution is a snapshot of a Durations.
type Distribution struct {
	Count  uint64
	Total  time.Duration      // sum of all latencies
	AtMost map[float64]uint64 // cumulative counts by upper bound in seconds
}

// Seen returns a snapshot of the histogram.
func (d *Durations) Seen() Distribution {
	seen := Distribution{Total: time.Duration(d.nanos.Load()), AtMost: make(map[float64]uint64, buckets)}
	for i := range d.counts {
		seen.Count += d.counts[i].Load()
		if i < buckets-1 {
			seen.AtMost[(least << i).Seconds()] = seen.Count
		}
	}
	return seen
}
