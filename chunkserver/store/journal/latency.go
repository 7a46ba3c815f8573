package journal

import (
	"slices"
	"sync"
	"time"
)

// timePerByte is the transfer time of a SATA SSD. Large batches must not make its flushes look slow.
const timePerByte = 2 * time.Nanosecond

// latencies holds the durations of the latest batches, without their transfer.
type latencies struct {
	mu     sync.Mutex
	recent [16]time.Duration
	next   int
}

func (l *latencies) add(took time.Duration, bytes int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.recent[l.next] = max(0, took-time.Duration(bytes)*timePerByte)
	l.next = (l.next + 1) % len(l.recent)
}

// Latency returns the time that the drive needs for a small durable write, or 0 if too few were measured.
// It is the lower quartile of the latest batches, because the others may have waited for other
// requests or for a CPU.
func (j *Journal) Latency() time.Duration {
	j.latencies.mu.Lock()
	recent := j.latencies.recent
	j.latencies.mu.Unlock()
	slices.Sort(recent[:])
	return recent[len(recent)/4]
}

// Waiting returns how long the batch in flight has been waiting for its write, or 0 if there is none.
func (j *Journal) Waiting() time.Duration {
	submitted := time.Duration(j.submitted.Load())
	if submitted == 0 {
		return 0
	}
	return max(0, time.Since(j.created)-submitted)
}
