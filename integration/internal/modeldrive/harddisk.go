package modeldrive

import (
	"math"
	"slices"
	"time"
)

const (
	diskRate = 180e6 // bytes per second

	// A seek takes minSeek, plus seekSpan times the square root of its share of the full stroke. That is
	// 8.2 ms on average.
	minSeek  = time.Millisecond
	seekSpan = 13500 * time.Microsecond

	// The drive serves the nearest of queueDepth reads, unless one has waited for maxAge.
	queueDepth = 32
	maxAge     = 250 * time.Millisecond

	// The volatile write cache.
	cacheBytes   = 32 << 20
	cacheExtents = 128
	maxExtent    = 4 << 20

	// The drive remembers its last reads, and continues the latest while it is idle.
	readSegments = 16
	maxReadAhead = 2 << 20
)

// hardDisk has one actuator, whose full stroke is the size of the drive. The platter's angle follows the
// clock. The drive writes its cache nearest first, and a flush waits until the cache is empty.
type hardDisk struct {
	size       int64
	revolution time.Duration
	counters   *Counters

	decided time.Duration // time of the last decision
	free    time.Duration // when the current access ends
	head    int64         // where it ends

	cache   []extent // not yet being written
	cached  int64    // bytes in cache, plus writing
	writing int64    // bytes of the current access, if that is a write

	segments     [readSegments]extent // newest first
	readingAhead bool                 // the last access was a read
}

// schedule decides each access at the end of the previous one, so that a late call costs no revolution.
func (d *hardDisk) schedule(queue []*request, now time.Duration) time.Duration {
	for d.decided < d.free && d.free <= now {
		d.decide(queue, d.free)
	}
	d.decide(queue, now)
	if d.free > now {
		return d.free
	}
	return never
}

// decide completes the requests that the caches can serve at time t, and starts an access if none runs.
func (d *hardDisk) decide(queue []*request, t time.Duration) {
	d.decided = t
	if t >= d.free {
		d.cached, d.writing = d.cached-d.writing, 0
	}
	var reads []*request
	mustWrite := false
	for _, r := range queue {
		switch {
		case r.due != never || r.arrived > t:
		case r.op == read:
			if r.due = d.readBuffered(r.extent, t); r.due == never {
				reads = append(reads, r)
			}
		case r.op == write && d.cacheWrite(r.extent), r.op == flush && d.cached == 0:
			r.due = t
		default:
			mustWrite = true
		}
	}
	if t >= d.free {
		d.startAccess(reads[:min(len(reads), queueDepth)], mustWrite, t)
	}
}

// startAccess starts the nearest access. The cache competes with reads only if a request waits for it.
func (d *hardDisk) startAccess(reads []*request, mustWrite bool, t time.Duration) {
	var nextRead *request
	nextWrite, best := -1, never
	for _, r := range reads {
		cost := d.positioning(r.from, t)
		if age := t - r.arrived; age > maxAge {
			cost = -age
		}
		if cost < best {
			nextRead, best = r, cost
		}
	}
	if nextRead == nil || mustWrite {
		for i, e := range d.cache {
			if cost := d.positioning(e.from, t); cost < best {
				nextWrite, best = i, cost
			}
		}
	}
	switch {
	case nextWrite >= 0:
		d.access(d.cache[nextWrite], t)
		d.writing = d.cache[nextWrite].size()
		d.cache = slices.Delete(d.cache, nextWrite, nextWrite+1)
	case nextRead != nil:
		d.access(nextRead.extent, t)
		copy(d.segments[1:], d.segments[:])
		d.segments[0], d.readingAhead = nextRead.extent, true
		nextRead.due = d.free
	}
}

// positioning returns the time to seek to an offset from time t, and to wait until it passes the head.
func (d *hardDisk) positioning(offset int64, t time.Duration) time.Duration {
	track := diskRate * d.revolution.Seconds()
	var seek time.Duration
	if distance := math.Abs(float64(offset - d.head)); distance >= track/2 {
		seek = minSeek + time.Duration(float64(seekSpan)*math.Sqrt(distance/float64(d.size)))
	}
	turn := float64(offset)/track - float64(t+seek)/float64(d.revolution)
	turn -= math.Floor(turn)
	const rounding = 1e-3 // of a revolution
	if turn < rounding || turn > 1-rounding {
		return seek
	}
	return seek + time.Duration(turn*float64(d.revolution))
}

// readAhead returns the offset that the drive has reached at time t by continuing its last read.
func (d *hardDisk) readAhead(t time.Duration) int64 {
	return d.head + min(maxReadAhead, int64((t-d.free).Seconds()*diskRate))
}

// access moves the head over an extent, from time t.
func (d *hardDisk) access(e extent, t time.Duration) {
	if d.readingAhead {
		d.head = d.readAhead(t)
		d.segments[0].to = d.head
	}
	wait := d.positioning(e.from, t)
	if wait > 0 {
		d.counters.Seeks++
	}
	work := wait + transfer(e.size(), diskRate)
	d.counters.Busy += work
	d.free, d.head, d.readingAhead = t+work, e.to, false
}

// cacheWrite adds a write to the cache, and reports whether it fits.
func (d *hardDisk) cacheWrite(w extent) bool {
	if d.cached+w.size() > cacheBytes {
		return false
	}
	for i, e := range d.cache {
		joined := extent{min(e.from, w.from), max(e.to, w.to)}
		if joined.size() <= min(e.size()+w.size(), maxExtent) {
			d.cache[i] = joined
			d.cached += joined.size() - e.size()
			return true
		}
	}
	if len(d.cache) == cacheExtents {
		return false
	}
	d.cache = append(d.cache, w)
	d.cached += w.size()
	return true
}

// readBuffered returns when a read completes without positioning, or never if it cannot.
func (d *hardDisk) readBuffered(r extent, t time.Duration) time.Duration {
	holds := func(e extent) bool { return e.contains(r) }
	switch {
	case d.readingAhead && holds(d.segments[0]):
		return max(t, d.free)
	case slices.ContainsFunc(d.segments[:], holds), slices.ContainsFunc(d.cache, holds):
		return t
	case !d.readingAhead, t < d.free, len(d.cache) > 0, r.from < d.segments[0].from, r.from > d.readAhead(t):
		return never
	}
	work := transfer(r.to-d.head, diskRate)
	d.counters.Busy += work
	d.free, d.head = max(d.free+work, t-transfer(maxReadAhead, diskRate)), r.to
	d.segments[0] = extent{max(d.segments[0].from, r.to-2*maxReadAhead), r.to}
	return max(t, d.free)
}
