package chunkserver

import (
	"context"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/sleep"
)

// urgency ranks a resync by the risk to its copyset's data.
type urgency uint8

const (
	rebalancing urgency = iota // no replica is missing
	degraded                   // a replica is missing
	critical                   // only one replica is left
)

// urgencyOf returns the urgency of a resync in a copyset.
func urgencyOf(config *chunk.Copyset) urgency {
	switch inSync := countInSync(config); {
	case inSync >= config.ReplicaCount():
		return rebalancing
	case inSync > 1:
		return degraded
	}
	return critical
}

func countInSync(config *chunk.Copyset) (n int) {
	for _, m := range config.Members {
		if m.State == chunk.InSync {
			n++
		}
	}
	return n
}

// networkPause returns how long a resync with a peer must pause after a transfer, because it has fallen back
// to the main network. A resync that writes are waiting for never pauses.
func (c *copyset) networkPause(with chunk.ChunkserverID, sent, received int) time.Duration {
	s := c.server
	if s.cfg.Paths == nil {
		return 0
	}
	c.mu.Lock()
	config := c.core.Config()
	blocked := countInSync(&config) < config.WriteMinimum()
	c.mu.Unlock()
	if blocked {
		return 0
	}
	return s.cfg.Paths.ResyncPause(s.addressOf(with), sent, received)
}

const (
	// degradedShare and rebalancingShare are the fractions of the measured copy rate that a resync
	// gets under full client load. A critical resync never yields.
	degradedShare    = 0.5
	rebalancingShare = 0.1
	// minResyncRate, in bytes per second, bounds the delays after a stall has distorted the measured
	// rate. Without it, the resync would be too slow to measure a better one.
	minResyncRate = 2 << 20
	// rateWindow is the time with pulls in flight over which the copy rate is measured.
	rateWindow = 500 * time.Millisecond
	// A paced resync has few pulls in flight, and so cannot measure the best rate. The rebuild of a
	// missing replica therefore runs unpaced for probeTime in each probePeriod.
	probeTime   = 2 * rateWindow
	probePeriod = 30 * time.Second
	// rateExpiry is the time without pulls after which the measurements are discarded.
	rateExpiry = time.Minute

	// fullLoad is the average number of client requests in flight that counts as full load. One
	// client at depth 1 spreads its requests over several primaries.
	fullLoad = 0.25
	// readTime is the assumed duration of a client read. Reads are not timed.
	readTime = 2 * time.Millisecond

	// Rates of other background work, in bytes per second, without clients and under full load.
	idleBackgroundRate   = 64 << 20
	loadedBackgroundRate = 8 << 20

	// limitSlices is the number of slices per second in which an operator's limit is applied, so
	// that a new limit takes effect soon.
	limitSlices = 20
)

// pace limits the rate of the resyncs into this chunkserver, and of other background work.
//
// Without client load a resync runs as fast as the disks and the network allow. Under load it gets
// a share of the rate that it reaches while pulls are in flight, so the shares hold on any
// hardware. The receiver does the pacing because it observes the whole path, and because many
// primaries may send to it. Each primary reports its own load with every reply.
type pace struct {
	mu     sync.Mutex
	limits wire.RebuildLimits

	load     float64       // of local clients, from 0 to 1
	served   time.Duration // total duration of client requests at the last sample
	sampled  time.Time
	inFlight int           // pulls
	changed  time.Time     // when inFlight last changed
	busy     time.Duration // time with pulls in flight, in the current window
	bytes    int           // pulled in the current window
	latest   float64       // bytes per second in the last window; 0 if unknown
	peak     float64       // maximum of latest
	probed   time.Time     // when the last probe began

	yielding   [critical]queue // by urgency
	limited    [critical]queue // by urgency; critical resyncs count as degraded
	background queue
}

// A queue schedules transfers one after another. Its value is the end of the last one.
type queue struct{ free time.Time }

// add schedules n bytes at a rate in bytes per second, and returns the delay until their start.
func (q *queue) add(n int, rate float64) time.Duration {
	now := time.Now()
	delay := max(0, q.free.Sub(now))
	q.free = now.Add(delay + time.Duration(float64(n)/rate*float64(time.Second)))
	return delay
}

// setLimits applies an operator's limits.
func (p *pace) setLimits(limits wire.RebuildLimits) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.limits = limits
}

// sample updates the load from the total duration of client writes and the total number of reads.
// The load rises at once, and halves with each sample.
func (p *pace) sample(writing time.Duration, reads uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now, served := time.Now(), writing+time.Duration(reads)*readTime
	if elapsed := now.Sub(p.sampled); !p.sampled.IsZero() && elapsed > 0 {
		p.load = max(p.load/2, min(1, float64(served-p.served)/float64(elapsed)/fullLoad))
	}
	p.served, p.sampled = served, now
}

// clientLoad returns how busy clients keep this chunkserver, from 0 to 1.
func (p *pace) clientLoad() float64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.load
}

// pulling measures a pull, which lasts until the caller calls done with its cost in bytes.
func (p *pace) pulling() (done func(bytes int)) {
	p.count(1, 0)
	return func(bytes int) { p.count(-1, bytes) }
}

func (p *pace) count(pulls, bytes int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	if elapsed := now.Sub(p.changed); p.inFlight > 0 {
		p.busy += elapsed
	} else if elapsed > rateExpiry {
		p.busy, p.bytes, p.latest, p.peak = 0, 0, 0, 0
	}
	if now.Sub(p.probed) >= probePeriod {
		p.probed = now
	}
	p.inFlight, p.changed, p.bytes = p.inFlight+pulls, now, p.bytes+bytes
	if p.busy >= rateWindow && bytes > 0 {
		p.latest = float64(p.bytes) / p.busy.Seconds()
		p.busy, p.bytes, p.peak = 0, 0, max(p.peak, p.latest)
	}
}

// pulled blocks after a pull of n bytes until the next may start, or ctx is canceled. sourceLoad is
// the primary's clientLoad.
func (p *pace) pulled(ctx context.Context, u urgency, n int, sourceLoad float64) error {
	if err := sleep.For(ctx, p.yield(u, n, sourceLoad)); err != nil {
		return err
	}
	for n > 0 {
		slice, delay := p.limit(u, n)
		if err := sleep.For(ctx, delay); err != nil {
			return err
		}
		n -= slice
	}
	return nil
}

// yield returns the delay by which n bytes of a resync give way to clients.
func (p *pace) yield(u urgency, n int, sourceLoad float64) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	load := max(p.load, min(1, sourceLoad))
	if u == critical || load == 0 || p.latest == 0 {
		return 0
	}
	if u == degraded && time.Since(p.probed) < probeTime {
		return 0
	}
	// A missing replica is promised a share of the best rate. Rebalancing gets a share of the time,
	// and on a slow disk enough to finish a drain.
	rate := degradedShare * p.peak
	if u == rebalancing {
		rate = max(rebalancingShare*p.latest, min(loadedBackgroundRate, degradedShare*p.latest))
	}
	return p.yielding[u].add(n, max(rate, minResyncRate)/load)
}

// limit schedules a slice of n bytes under the operator's limit.
func (p *pace) limit(u urgency, n int) (slice int, delay time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	rate := p.limits.Rebuild
	if u == rebalancing {
		rate = p.limits.Rebalance
	}
	if rate == 0 {
		return n, 0
	}
	slice = int(min(uint64(n), 1+rate/limitSlices))
	return slice, p.limited[min(u, degraded)].add(slice, float64(rate))
}

// wait blocks until n more bytes of other background work may proceed, or ctx is canceled. That is
// the scrub of a suspect disk, and the comparison of replicas.
func (p *pace) wait(ctx context.Context, n int) error {
	p.mu.Lock()
	delay := p.background.add(n, idleBackgroundRate-p.load*(idleBackgroundRate-loadedBackgroundRate))
	p.mu.Unlock()
	return sleep.For(ctx, delay)
}
