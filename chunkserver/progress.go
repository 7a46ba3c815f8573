package chunkserver

import (
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire"
)

const (
	// rebuildGap is the time without resyncs after which the next one starts a new rebuild.
	rebuildGap = 30 * time.Second
	// progressWindow is the minimum time over which the reported rate is averaged.
	progressWindow = 10 * time.Second
)

// progress tracks the current rebuild of this chunkserver: a series of resyncs without a long gap.
// The leader assigns a few copysets at a time, so it extrapolates from those that have finished.
type progress struct {
	mu           sync.Mutex
	active       time.Time // when a resync was last known to run
	received     uint64    // bytes
	finished     int       // resyncs
	older, newer progressSample
}

type progressSample struct {
	at       time.Time
	received uint64
}

// add counts received bytes and finished resyncs.
func (p *progress) add(bytes, finished int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.touch(time.Now())
	p.received, p.finished = p.received+uint64(bytes), p.finished+finished
}

// touch records that a resync is running. mu must be held.
func (p *progress) touch(now time.Time) {
	if now.Sub(p.active) > rebuildGap {
		p.received, p.finished, p.older, p.newer = 0, 0, progressSample{at: now}, progressSample{at: now}
	}
	p.active = now
}

// report returns the progress, given the running resyncs and the bytes that they still need.
func (p *progress) report(running int, left uint64) wire.Rebuild {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	if running > 0 {
		p.touch(now)
	}
	if now.Sub(p.active) > rebuildGap {
		return wire.Rebuild{}
	}
	if now.Sub(p.newer.at) >= progressWindow {
		p.older, p.newer = p.newer, progressSample{now, p.received}
	}
	r := wire.Rebuild{Finished: p.finished, Running: running, Received: p.received, Left: left}
	if elapsed := now.Sub(p.older.at); elapsed >= time.Second {
		r.Rate = uint64(float64(p.received-p.older.received) / elapsed.Seconds())
	}
	return r
}
