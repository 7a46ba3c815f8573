package netprobe

import (
	"cmp"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/meter"
)

const (
	// window is the number of measurements that a summary covers.
	window = 8
	// maxFailures is the number of consecutive probes without a measurement that empties the window.
	maxFailures = 3
	// maxQueue is how much longer than the link's best a round trip takes, at most, if it meets no queue.
	maxQueue = time.Millisecond
	// burstTrips exceeds the round trips that TCP's slow start needs for a burst. A burst that takes
	// fewer has measured the distance, and not the bandwidth.
	burstTrips = 8
	// ampleRate, in bytes per second, is the throughput from which changes are of no interest.
	ampleRate = 200e6 / 8
)

// A link is the history of the probes to one machine.
type link struct {
	probed   time.Time
	local    bool
	stalls   int           // consecutive
	failures int           // consecutive probes without a measurement
	distance time.Duration // the shortest round trip so far
	samples  []sample      // the last measurements, oldest first
}

// due reports whether the link needs a probe.
func (l *link) due(now time.Time, to Peer) bool {
	if l.local {
		return false
	}
	if to.Silent || l.failures > 0 || len(l.samples) < window || now.Sub(l.probed) >= calmPeriod {
		return true
	}

	// Packet loss may be beginning or ending while only some of the samples show it.
	lossy := l.count(func(s sample) bool { return s.lost > 0 })
	lossChanges := 0 < lossy && lossy < window

	// The summary has the best rate of the window, so one fast sample proves that the link is not slow.
	newest := l.samples[window-1]
	becomesSlow := newest.slow() && l.count(sample.slow) < window

	return lossChanges || becomesSlow
}

func (s sample) slow() bool { return s.rate < ampleRate }

func (l *link) count(which func(sample) bool) (n int) {
	for _, s := range l.samples {
		if which(s) {
			n++
		}
	}
	return n
}

func (l *link) record(now time.Time, s sample) {
	l.probed, l.local = now, s.outcome == local
	if s.outcome == stalled {
		l.stalls++
	} else {
		l.stalls = 0
	}
	if s.outcome != measured {
		l.failures++
		if l.failures >= maxFailures {
			l.samples, l.distance = nil, 0
		}
		return
	}
	l.failures = 0
	l.distance = min(cmp.Or(l.distance, s.rtt), s.rtt)
	l.samples = append(l.samples, s)
	l.samples = l.samples[max(0, len(l.samples)-window):]
}

func (l *link) queued(s sample) bool { return s.rtt > l.distance+maxQueue }

func (l *link) summary(to chunk.ChunkserverID) meter.Link {
	var sent, lost uint32
	var best uint64
	for _, s := range l.samples {
		sent += s.sent
		lost += s.lost
		best = max(best, s.rate)
	}
	summary := meter.Link{
		To:      uint64(to),
		Stalls:  l.stalls,
		Settled: len(l.samples) == window,
		Lossy:   l.count(func(s sample) bool { return s.lost > 0 && !l.queued(s) }) > window/2,
		Loss:    float64(lost) / float64(max(1, sent)),
		Queued:  l.count(l.queued) > window/2,
	}
	distant := float64(best)*(burstTrips*l.distance).Seconds() > burstSize
	if summary.Settled && (best >= ampleRate || !distant) {
		summary.Rate = best
	}
	return summary
}
