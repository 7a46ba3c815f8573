package fleet

import (
	"cmp"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// This file judges disks by the wire.DiskLoad in their heartbeats.
//
// A stalled disk has kept a write waiting for seconds. It counts as lagging in all its copysets,
// because its own primaries may be blocked and unable to report that.
//
// A slow disk completes its writes, but takes many times longer than the others of its class for
// the same work. It first loses its primaries, and then leaves the in-sync sets that can spare it.
// Only one disk of a class is evicted at a time. An evicted disk receives no writes and cannot be
// measured, so it is resynced after a backoff and judged again.
//
// Writes are the same on all replicas, but reads are not. A disk is therefore slow only if it also takes
// many times longer per request when the reads that it served meanwhile count as work.
//
// Disks with one journal device are slow together if that device is. They count as one disk for the limit on
// evictions, and are not compared with each other if there is any other disk. A journal device also makes a disk up to
// ten times faster, so a disk without one is compared with its own kind if possible.

const (
	// A disk is busy once a round of writes has lasted for busyAfter, and for busyMemory afterward.
	// It has stalled after stalledAfter. The leader sees a round up to one heartbeat late.
	busyAfter    = 400 * time.Millisecond
	busyMemory   = 10 * time.Second
	stalledAfter = 2500 * time.Millisecond

	// maxBacklog is how long a busy disk can explain unanswered pings, which queue behind writes.
	// It is shorter than hungAfter, so that a partition is not taken for two hung disks.
	maxBacklog = 6 * time.Second

	// A latency sample covers at least samplePeriod and minRounds, and is valid for sampleExpiry.
	samplePeriod = 5 * time.Second
	minRounds    = 2
	sampleExpiry = time.Minute

	// syncBytes is the amount of data that counts as much work as one sync. Without it, the disk
	// with the longest queue would look slow because its batches are the largest. The true ratio is
	// within a factor of four of this for both SSDs and hard disks.
	syncBytes = 512 << 10

	// A sample is slow if its latency is at least minSlowLatency, and slowFactor times the median of
	// the other disks. The factor leaves a margin for noise, so that ten times is detected. Once a
	// series of slow samples has demoted a disk, stillSlowFactor continues it. Otherwise a brief load
	// on the other disks would restart the series, and could put off the eviction indefinitely.
	slowFactor      = 8
	stillSlowFactor = 4
	minSlowLatency  = 5 * time.Millisecond

	// demoteAfter and evictAfter are the numbers of consecutive slow samples after which a disk loses
	// its primaries and leaves the in-sync sets.
	demoteAfter = 3
	evictAfter  = 6

	// An eviction lasts for minEviction, doubling up to maxBackoff. A disk stays demoted for
	// demotion after its last slow sample or eviction.
	minEviction = 2 * time.Minute
	demotion    = 5 * time.Minute
)

// diskWatch is the leader's measurement of a connected chunkserver's disk.
type diskWatch struct {
	roundSeen time.Time     // when the round in progress was first reported
	stalled   time.Duration // how long it had lasted at the last heartbeat
	earlier   time.Duration // how long the consecutive stalled rounds before it lasted
	busyUntil time.Time
	advancing bool // at the last heartbeat, the disk was idle or had completed a round since the one before

	base       wire.DiskLoad // counters at the start of the next sample
	sampled    time.Time     // when the last sample ended
	latency    time.Duration // of that sample, per sync; 0 if there is none
	perRequest time.Duration // the same, per sync or read
	strikes    int           // consecutive slow samples

	reads readWatch
}

// stall returns how long the disk keeps writes waiting.
func (d *diskWatch) stall(now time.Time) stall {
	switch {
	case d.stalled >= stalledAfter+hungAfter:
		return hung
	case d.stalled >= stalledAfter:
		return stalled
	case now.Before(d.busyUntil):
		return busy
	}
	return prompt
}

// slowDisk is the record of a disk that was found to be slow.
type slowDisk struct {
	latency, usual time.Duration // of its last slow sample, and of the other disks then
	demotedUntil   time.Time
	eviction       backoff
}

// watchDisk records the disk counters of a session's latest heartbeat. before has those of the
// previous one.
func (f *Fleet) watchDisk(s *Session, before wire.DiskLoad) {
	d, load, now := &s.disk, s.Sign.Disk, s.lastContact
	first := d.sampled.IsZero()
	d.advancing = !load.Pending || !first && load.Rounds != before.Rounds
	if !load.Pending || !before.Pending || load.Rounds != before.Rounds {
		d.roundSeen = now
		if d.stalled >= stalledAfter && load.Rounds-before.Rounds == 1 {
			d.earlier += d.stalled
		} else if load.Rounds != before.Rounds || now.After(d.busyUntil) {
			d.earlier = 0
		}
	}
	if d.stalled = f.Silent(now, d.roundSeen); d.stalled >= busyAfter {
		d.busyUntil = now.Add(busyMemory)
	}
	rounds := load.Rounds - d.base.Rounds
	switch {
	case first, now.Sub(d.sampled) > sampleExpiry: // the counters may include old rounds
		d.base, d.sampled, d.latency, d.strikes = load, now, 0, 0
	case now.Sub(d.sampled) >= samplePeriod && rounds >= minRounds:
		took := load.Busy - d.base.Busy
		syncs := rounds + (load.Bytes-d.base.Bytes)/syncBytes
		reads := load.Reads - d.base.Reads + (load.ReadBytes-d.base.ReadBytes)/syncBytes
		d.latency, d.perRequest = took/time.Duration(syncs), took/time.Duration(syncs+reads)
		d.base, d.sampled = load, now
		f.judgeDisk(now, s)
	}
	f.watchReads(now, s)
}

// judgeDisk demotes or evicts a disk if its new sample continues a series of slow ones.
func (f *Fleet) judgeDisk(now time.Time, s *Session) {
	d, id := &s.disk, s.Chunkserver.ID
	usual, slow := f.outlier(now, s)
	if !slow {
		d.strikes = 0
		return
	}
	d.strikes++
	if d.strikes < demoteAfter {
		return
	}
	record := f.slowDisks[id]
	record.latency, record.usual, record.demotedUntil = d.latency, usual, now.Add(demotion)
	// A healthy disk of a slower kind would never become faster, so an eviction would keep its copysets degraded.
	if d.perRequest <= inventory.HealthyLatency(s.Said.Medium) {
		d.strikes = demoteAfter
	}
	if d.strikes >= evictAfter && !f.evicting(now, id) {
		record.eviction = record.eviction.extend(now, minEviction)
		d.strikes = demoteAfter
	}
	f.slowDisks[id] = record
}

// outlier reports whether a disk's last sample is slow, and returns the median of the other disks of
// its class.
func (f *Fleet) outlier(now time.Time, s *Session) (usual time.Duration, slow bool) {
	if f.cfg.KeepSlowDisks || s.disk.perRequest < minSlowLatency {
		return 0, false
	}
	var others, othersPerRequest []time.Duration
	for _, o := range f.benchmarks(now, s) {
		others = append(others, o.disk.latency)
		othersPerRequest = append(othersPerRequest, o.disk.perRequest)
	}
	if len(others) == 0 {
		return 0, false
	}
	factor := time.Duration(slowFactor)
	if s.disk.strikes >= demoteAfter {
		factor = stillSlowFactor
	}
	usual = median(others)
	slow = s.disk.latency >= factor*usual && s.disk.perRequest >= factor*median(othersPerRequest)
	return usual, slow && !f.hasUncountedWork(s)
}

// benchmarks returns the disks with which a disk's last sample is compared.
func (f *Fleet) benchmarks(now time.Time, s *Session) []*Session {
	id := s.Chunkserver.ID
	var alike, unlike []*Session
	for other, o := range f.sessions {
		sampled := o.disk.latency > 0 && now.Sub(o.disk.sampled) < sampleExpiry
		switch {
		case other == id, !f.sameClass(id, other), !sampled:
		case f.shareJournal(id, other), s.journal == "" && o.journal != "":
			unlike = append(unlike, o)
		default:
			alike = append(alike, o)
		}
	}
	// A healthy disk is not slow merely because all others have a journal device.
	healthy := s.journal == "" && s.disk.perRequest <= inventory.HealthyLatency(cmp.Or(s.Said.Medium, inventory.HardDisk))
	if len(alike) > 0 || healthy {
		return alike
	}
	return unlike
}

// shareJournal reports whether two connected chunkservers have their journals on one device.
func (f *Fleet) shareJournal(a, b chunk.ChunkserverID) bool {
	x, y := f.sessions[a], f.sessions[b]
	hasDevice := x != nil && x.journal != ""
	sameHost := hasDevice && y != nil && x.Said.Host == y.Said.Host
	return sameHost && x.journal == y.journal
}

// hasUncountedWork reports whether a disk takes part in a resync or is being converted. Its counters omit
// that work, so it cannot be judged. A resync of another disk counts too, if it loads the same journal device.
func (f *Fleet) hasUncountedWork(s *Session) bool {
	id := s.Chunkserver.ID
	return s.Sign.Converting || slices.ContainsFunc(f.copysets, func(config chunk.Copyset) bool {
		return slices.ContainsFunc(config.Members, func(m chunk.Member) bool {
			takesPart := m.Chunkserver == id || config.Primary == id
			return m.State == chunk.Syncing && (takesPart || f.shareJournal(id, m.Chunkserver))
		})
	})
}

// median sorts values, and returns the middle one.
func median(values []time.Duration) time.Duration {
	slices.Sort(values)
	return values[len(values)/2]
}

// sameClass reports whether two chunkservers have the same class.
func (f *Fleet) sameClass(a, b chunk.ChunkserverID) bool {
	return f.class(a) == f.class(b)
}

// evicting reports whether any disk in the class of chunkserver id is currently evicted. It ignores the other
// disks with the same journal device.
func (f *Fleet) evicting(now time.Time, id chunk.ChunkserverID) bool {
	for other, record := range f.slowDisks {
		sibling := other != id && f.shareJournal(id, other)
		if now.Before(record.eviction.ends) && f.sameClass(id, other) && !sibling {
			return true
		}
	}
	return false
}

// speed returns the verdict on a chunkserver's disk.
func (f *Fleet) speed(now time.Time, id chunk.ChunkserverID) speed {
	switch record, slow := f.slowDisks[id]; {
	case !slow:
	case now.Before(record.eviction.ends):
		return evicted
	case now.Before(record.demotedUntil), now.Before(record.eviction.ends.Add(demotion)):
		return demoted
	}
	return normal
}

// lastingStall returns how long a disk has kept writes waiting, in one round or in consecutive stalled
// ones. It returns 0 unless a single round of that length would count as hung.
func (s *Session) lastingStall() time.Duration {
	if d := s.disk.earlier + s.disk.stalled; s.Sign.Disk.Pending && d >= stalledAfter+hungAfter {
		return d
	}
	return 0
}

// explainsSilence reports whether a peer's disk explains why it has not answered pings since some time.
func (d *diskWatch) explainsSilence(now, since time.Time) bool {
	return d.stall(now) >= stalled || d.stall(now) == busy && now.Sub(since) < maxBacklog
}
