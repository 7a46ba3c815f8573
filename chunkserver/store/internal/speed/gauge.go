package speed

import (
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
)

const (
	// slowFlush is the latency from which a sync takes longer than the transfer of a part.
	slowFlush = time.Millisecond
	// diskAccess is the time in which a hard disk reaches a block, and a little less than its fastest
	// flush. One revolution takes 6 ms at 10,000 rpm.
	diskAccess = 5 * time.Millisecond
	// shortSeek is the time in which even a fast hard disk rarely reaches a block.
	shortSeek = 2 * time.Millisecond

	// confirmations is the number of measurements that reverse a verdict, if none between them supports it.
	confirmations = 3
)

// A gauge finds out what kind of drive a store is on. It does no I/O, and is safe for concurrent use.
//
// The latency of the journal, or of a probe (syncprobe.go), is the cost of a flush. It does not reveal the cost of
// a seek: some SSDs flush as slowly as a hard disk, and a RAID controller with a battery hides its disks from a flush.
//
// If the medium is known, it decides whether seeks are costly. Otherwise they are costly if scattered reads
// or scattered writes are. Both count, because a cache can hide either. A controller absorbs writes
// until its cache is full, and a hypervisor may serve reads from its memory.
type gauge struct {
	medium string // see Config.Medium

	mu            sync.Mutex
	latency       time.Duration
	slow          bool    // latency has reached slowFlush
	likeDisk      bool    // latency has reached diskAccess
	reads, writes verdict // on scattered ones
	probed        time.Time
	probeAfter    time.Duration // from probed to the next probe
}

// measures reports whether the cost of a seek must be measured.
func (g *gauge) measures() bool { return g.medium != inventory.HardDisk && g.medium != inventory.SSD }

// update records the latency of a flush, and returns the drive.
func (g *gauge) update(latency time.Duration) Drive {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.latency, g.slow = latency, hasReached(latency, slowFlush, g.slow)
	if likeDisk := hasReached(latency, diskAccess, g.likeDisk); likeDisk != g.likeDisk {
		// The drive may have changed, or only its load. Until it has been probed, the flush is the best guess.
		g.likeDisk = likeDisk
		if !g.reads.measured {
			g.reads = verdict{costly: likeDisk}
		}
		// A hard disk's flush crosses the threshold all the time, depending on the position of the platter.
		// A probe for each crossing would cost a quarter of the commits, so the periodic ones must suffice.
		if !g.reads.measured || !g.reads.costly {
			g.probeAfter = 0
		}
	}
	d := Drive{latency: latency, slow: g.slow, seeks: g.medium == inventory.HardDisk}
	if g.measures() {
		d.seeks, d.mayHideSeeks = g.reads.costly || g.writes.costly, g.likeDisk
	}
	return d
}

// hasReached reports whether a latency has reached a threshold. If the previous one had, three quarters of the
// threshold suffice, so that a drive near it does not alternate between two modes.
func hasReached(latency, threshold time.Duration, before bool) bool {
	if before {
		threshold -= threshold / 4
	}
	return latency >= threshold
}

// wantsProbe reports whether a probe is due.
func (g *gauge) wantsProbe(now time.Time) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return now.Sub(g.probed) >= g.probeAfter
}

// addProbe records the durations of some scattered reads, and schedules the next probe.
func (g *gauge) addProbe(now time.Time, reads []time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	found := g.judgeLocked(slices.Sorted(slices.Values(reads)))
	g.reads.add(found)
	g.probed = now
	switch {
	case found <= perhapsCheap: // some drives are always unclear, so the retries back off
		g.probeAfter = min(2*g.probeAfter+probePause, probePeriod)
	case g.reads.against > 0:
		g.probeAfter = 0
	default:
		g.probeAfter = probePeriod
	}
}

// judgeLocked judges the ascending durations of a probe's reads.
func (g *gauge) judgeLocked(reads []time.Duration) evidence {
	// A read may wait for flushes, so a seek must take clearly longer than those. That test is impossible
	// if a flush is as slow as a seek.
	seek := shortSeek
	if !g.likeDisk {
		seek += 2 * g.latency
	}
	switch {
	case len(reads) < probeReads:
	case reads[len(reads)/2] < shortSeek/2:
		return cheap
	case reads[1] >= seek: // the fastest may have hit a cache
		return costly
	case reads[1] < shortSeek/2: // the others may have waited for flushes
		return perhapsCheap
	}
	return unclear
}

// addStep records a step of a write-back. Its requests are sorted, so they cost about half as much as
// random ones. The duration of a short step is mostly the wait for a flush.
func (g *gauge) addStep(requests int, took time.Duration) {
	if requests < stepRequests {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	switch each := (took - g.latency) / time.Duration(requests); {
	case each < shortSeek/4:
		g.writes.add(cheap)
	case each >= shortSeek/2:
		g.writes.add(costly)
	}
}

// evidence is the result of one measurement of scattered requests.
type evidence int

const (
	unclear      evidence = iota
	perhapsCheap          // supports a verdict, but reverses none
	cheap
	costly
)

// A verdict is the conclusion from a series of measurements.
type verdict struct {
	costly   bool
	measured bool // costly is more than a guess
	against  int  // contradicting measurements since the last supporting one. Invariant: below confirmations
}

func (v *verdict) add(e evidence) {
	switch {
	case e == unclear, e == perhapsCheap && v.costly:
	case v.costly == (e == costly):
		v.against, v.measured = 0, v.measured || e != perhapsCheap
	case v.against+1 < confirmations:
		v.against++
	default:
		*v = verdict{costly: !v.costly, measured: true}
	}
}
