package unitcache

import "time"

const (
	// The size of a window is in prefetches.
	minWindow     = 1
	initialWindow = 8

	// queueAllowance is the delay that prefetches may add to a read, beyond one more round trip.
	// It exceeds the usual scheduling delays of a busy machine.
	queueAllowance = 20 * time.Millisecond

	// These bound the age at which a load counts as stalled.
	minStallTimeout = 500 * time.Millisecond
	maxStallTimeout = 30 * time.Second
)

// A kind is the expected cost of a fetch. Each kind has its own window, because a link that carries many comparisons
// at once may need seconds for as many transfers.
type kind int

const (
	transfer   kind = iota // the unit is unknown, so the reply probably has data
	comparison             // the unit is in the list, so the reply probably has none
)

// A link decides how many prefetches the path to the source can take. Compression hides the size of the replies,
// so it uses only their latency: a window grows until replies begin to queue.
type link struct {
	windows [2]window     // by kind
	fastest time.Duration // the latency without a queue; 0 if unknown
	slowest time.Duration // a decaying maximum of the latency
	isDown  bool          // the last fetch has failed, so only the job's reads try the source
}

type window struct{ size, inUse float64 }

func newLink() link { return link{windows: [2]window{{size: initialWindow}, {size: initialWindow}}} }

// hasRoom reports whether another prefetch may start. Either window alone can fill the link.
func (l *link) hasRoom() bool {
	var share float64
	for _, w := range l.windows {
		share += w.inUse / w.size
	}
	return share < 1 && !l.isDown
}

func (l *link) beginPrefetch(k kind) { l.windows[k].inUse++ }

func (l *link) endPrefetch(k kind) { l.windows[k].inUse-- }

// fail records a failed fetch. The next connection may have another latency.
func (l *link) fail() { l.isDown, l.fastest = true, 0 }

// measure records a successful fetch.
func (l *link) measure(latency time.Duration) {
	l.isDown = false
	l.slowest = max(latency, l.slowest/2)
	if l.fastest == 0 || latency < l.fastest {
		l.fastest = latency
	}
}

// adapt resizes a window after a prefetch. In one round trip, the window can double or halve.
func (l *link) adapt(k kind, latency time.Duration, hasPayload bool) {
	// The steps get smaller near the target. Equal steps would overshoot it, because each reply shows an earlier queue.
	target := 2*l.fastest + queueAllowance
	step := min(max(2*(1-latency.Seconds()/target.Seconds()), -0.5), 1)

	// A quick reply of zeros does not show that the link can carry data.
	if k == transfer && !hasPayload {
		step = min(step, 0)
	}
	l.windows[k].size = min(max(l.windows[k].size+step, minWindow), maxPrefetches)
}

// reach returns how many prefetches a miss is worth: a complete zone on a fast link, and few on a slow one,
// where each useless unit delays the job.
func (l *link) reach(k kind) int {
	size := l.windows[k].size
	return int(size * size)
}

// missCost returns how many prefetches take as much CPU time as a read waits for a miss.
func (l *link) missCost() int {
	const unitCost = time.Millisecond // to read, compress, hash and store a unit
	return 1 + int(l.fastest/unitCost)
}

// stallTimeout returns the age at which a load counts as stalled.
func (l *link) stallTimeout() time.Duration {
	return min(max(4*l.slowest, minStallTimeout), maxStallTimeout)
}
