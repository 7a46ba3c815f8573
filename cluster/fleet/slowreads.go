package fleet

import (
	"cmp"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// This file extends disk.go to a disk whose reads alone are slow, such as one that retries them. The leader
// only reports such a disk, because it delays no write.
//
// Reads differ between the replicas, and the other disks may serve none. A read is therefore compared
// with the limit of its medium first, and with the other disks only if they have a sample.

// minReadShare is the inverse of the share of a sample's time that reads must take. The chunkserver counts
// only reads that missed its caches, so a few reads are the outliers of a fast disk, and not its average.
const minReadShare = 10

// readWatch is the leader's measurement of the reads that no write has delayed.
type readWatch struct {
	base      wire.DiskLoad // counters at the start of the next sample
	began     time.Time     // of the next sample
	sampled   time.Time     // when the last valid sample ended
	latency   time.Duration // of that sample, per read
	strikes   int           // consecutive slow samples
	slowUntil time.Time
}

// slowLatency returns the time per read of a disk whose reads are slow, or else 0.
func (r *readWatch) slowLatency(now time.Time) time.Duration {
	if now.Before(r.slowUntil) {
		return r.latency
	}
	return 0
}

// watchReads records the read counters of a session's latest heartbeat.
func (f *Fleet) watchReads(now time.Time, s *Session) {
	r, load := &s.disk.reads, s.Sign.Disk
	period := now.Sub(r.began)
	if period < samplePeriod {
		return
	}
	took, reads := load.QuietBusy-r.base.QuietBusy, load.QuietReads-r.base.QuietReads
	r.base, r.began = load, now
	// The counters of the first heartbeat, and those after a long silence, may include old reads.
	if period > sampleExpiry || reads == 0 || took < period/minReadShare || f.hasUncountedWork(s) {
		return
	}
	if now.Sub(r.sampled) > sampleExpiry {
		r.strikes = 0
	}
	r.sampled, r.latency = now, took/time.Duration(reads)
	if !f.readsSlowly(now, s) {
		r.strikes, r.slowUntil = 0, time.Time{}
		return
	}
	r.strikes++
	if r.strikes >= evictAfter || now.Before(r.slowUntil) {
		r.slowUntil = now.Add(demotion)
	}
}

// readsSlowly reports whether a disk's last sample of reads is slow. Once a disk is reported, half the
// limits suffice, so that the report does not come and go.
func (f *Fleet) readsSlowly(now time.Time, s *Session) bool {
	id, r := s.Chunkserver.ID, &s.disk.reads
	limit := inventory.HealthyLatency(cmp.Or(s.Said.Medium, inventory.HardDisk))
	var others []time.Duration
	for other, o := range f.sessions {
		if other != id && f.sameClass(id, other) && now.Sub(o.disk.reads.sampled) < sampleExpiry {
			others = append(others, o.disk.reads.latency)
		}
	}
	if len(others) > 0 {
		limit = max(limit, stillSlowFactor*median(others))
	}
	if now.Before(r.slowUntil) {
		limit /= 2
	}
	return r.latency > limit
}
