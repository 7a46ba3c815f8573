package journal

import (
	"slices"
	"sync"
	"time"
)

// SeekLatency is the [Journal.Latency] from which a drive is treated as a hard disk. One revolution
// takes 6 ms at 10,000 rpm.
const SeekLatency = 5 * time.Millisecond

// latencies holds the durations of the latest batches.
type latencies struct {
	mu     sync.Mutex
	recent [16]time.Duration
	next   int
}

func (l *latencies) add(took time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.recent[l.next] = took
	l.next = (l.next + 1) % len(l.recent)
}

// Latency returns the time that the drive needs for a durable write, or 0 if too few were measured.
// It is the lower quartile of the latest batches, because the others may have waited for other
// requests or for a CPU.
func (j *Journal) Latency() time.Duration {
	j.latencies.mu.Lock()
	recent := j.latencies.recent
	j.latencies.mu.Unlock()
	slices.Sort(recent[:])
	return recent[len(recent)/4]
}
