package chunkserver

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/chunkserver/sleep"
)

// Bounds of the resync rate, in bytes per second. The rate rises while client latency is
// unaffected, and falls otherwise.
const (
	minRate     = 8 << 20
	initialRate = 64 << 20
	maxRate     = 512 << 20
)

const (
	// maxSlowdown is the factor by which copying may increase client latency.
	maxSlowdown = 1.5
	// paceStep is the minimum interval between rate changes.
	paceStep = 50 * time.Millisecond
	// baselineAfter is how long copying must have paused for latency to count as the baseline.
	baselineAfter = time.Second
	// sampled is the sampling interval, in operations, while nothing is being copied.
	sampled = 16
)

// pace is an adaptive rate limiter for resyncs and other background copying.
type pace struct {
	copying atomic.Bool   // data was copied recently
	skipped atomic.Uint32 // counts operations for sampling

	mu       sync.Mutex
	rate     float64
	free     time.Time // when the next bytes may be sent
	copied   time.Time // when bytes were last requested
	adjusted time.Time // when rate last changed
	baseline average   // baseline latency
	loaded   average   // latency during copying
}

func newPace() *pace { return &pace{rate: initialRate} }

// wait blocks until n more bytes may be sent, or ctx is canceled.
func (p *pace) wait(ctx context.Context, n int) error {
	p.mu.Lock()
	now := time.Now()
	p.copied = now
	p.copying.Store(true)
	start := p.free
	if start.Before(now) {
		start = now
	}
	p.free = start.Add(time.Duration(float64(n) / p.rate * float64(time.Second)))
	p.mu.Unlock()
	return sleep.For(ctx, start.Sub(now))
}

// observe records the latency of a client operation.
func (p *pace) observe(took time.Duration) {
	if !p.copying.Load() && p.skipped.Add(1)%sampled != 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	if now.Sub(p.copied) > baselineAfter {
		p.copying.Store(false)
		p.loaded = 0
		p.baseline.add(took)
		return
	}
	p.loaded.add(took)
	if p.baseline == 0 || now.Sub(p.adjusted) < paceStep {
		return
	}
	p.adjusted = now
	if p.loaded > maxSlowdown*p.baseline {
		p.rate = max(minRate, p.rate*0.7)
	} else {
		p.rate = min(maxRate, p.rate*1.2)
	}
}

// average is an exponential moving average, in seconds. The zero value has no samples.
type average float64

// add adds a sample with weight 1/16.
func (a *average) add(d time.Duration) {
	s := average(d.Seconds())
	if *a == 0 {
		*a = s
	}
	*a += (s - *a) / 16
}
