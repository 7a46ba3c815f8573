package history

import (
	"cmp"
	"math"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/latency"
)

// A Reading is the state of the cluster's counters at one time.
type Reading struct {
	Pools       []client.Pool
	Drives      map[uint64]DriveReading      // by chunkserver ID; a drive without a recent heartbeat is absent
	Attachments map[uint64]AttachmentReading // by ID
	Space       map[string]uint64            // used bytes by volume ID; it may omit any volume
	Outages     []Outage                     // of the cluster, since the previous reading
}

// A DriveReading has the counters of a chunkserver since its process started.
type DriveReading struct {
	Node    string // empty if it is unknown
	Traffic client.Traffic
	Stored  client.Traffic // its writes, as the primary or not; zero if its version does not count them
	Used    uint64         // bytes

	Syncs, Reads       uint64
	SyncTime, ReadTime time.Duration
	Syncing            bool // a sync is in flight
}

// An AttachmentReading has the counters of an attachment since it began.
type AttachmentReading struct {
	Volume string // its ID; empty for the hidden target of a move
	Pool   string
	Backup bool // a backup reads through it

	Private PrivateCopy // zero unless the volume is a private copy

	Reported bool // the gateway has recently sent the counters
	Traffic  client.Traffic
	Timings  latency.Timings
	Worst    latency.Worst
	Received time.Time // when the counters arrived
	Released bool      // they are final; later readings may repeat them
}

// A Sampler turns consecutive readings into frames. The zero value is ready for use.
type Sampler struct {
	Recorded time.Time // the end of the last sample of an earlier leader

	at     time.Time // of the previous reading
	newest uint64    // the highest ID of its open attachments; IDs only increase

	// The counters of the previous reading. A source that it lacked has no baseline, so its next sample is unknown.
	drives      map[uint64]driveBaseline
	attachments map[uint64]AttachmentReading

	reports     map[uint64]uint64 // the last latency.Worst.Number that was sampled, by attachment
	unavailable map[string]bool   // by pool, in the previous reading
}

type driveBaseline struct {
	DriveReading
	stalled time.Duration // how long its sync had been in flight, at least
}

// Sample returns the frame of the time since the previous reading. If there is no such reading, or if that is too old,
// the frame has only the longest requests and the outages. It is nil without those. The rates use the monotonic clock
// of now, so a jump of the wall clock does not distort them.
func (s *Sampler) Sample(now time.Time, r Reading) *Frame {
	f := newFrame(now.Sub(s.at))
	s.at = now
	continuous := f.observed > 0 && f.observed <= 2*Step
	if !continuous {
		s.newest = math.MaxUint64 // no attachment is known to be new
	}

	f.addPools(r.Pools)
	s.addUnavailable(f, now, r.Pools)
	s.addDrives(f, r.Drives)
	for id, used := range r.Space {
		*f.of(Volume(id)) = figures{observed: f.observed, used: used, measured: true}
	}
	s.addAttachments(f, r.Attachments)
	if !continuous {
		f = newFrame(0)
	}

	s.addWorst(f, r.Attachments)
	f.markCopies(r.Attachments)
	if len(r.Outages) > 0 {
		f.of(Cluster).addOutages(r.Outages...)
	}
	if len(f.subjects) == 0 {
		return nil
	}
	return f
}

// markCopies records which of the frame's volumes are private copies.
func (f *Frame) markCopies(attachments map[uint64]AttachmentReading) {
	for _, a := range attachments {
		if of := f.subjects[Volume(a.Volume)]; of != nil {
			of.private = cmp.Or(a.Private, of.private)
		}
	}
}

// addPools adds the space and the health of the pools, and of the cluster.
func (f *Frame) addPools(pools []client.Pool) {
	cluster := f.of(Cluster)
	cluster.measured = true
	var allDegraded, allCopysets int
	for _, p := range pools {
		degraded := p.Waiting + p.Unavailable + p.Degraded
		*f.of(Pool(p.Name)) = figures{observed: f.observed, used: p.Used, measured: !p.Unmeasured, degraded: percentage(degraded, p.Copysets)}
		cluster.used += p.Used
		cluster.measured = cluster.measured && !p.Unmeasured
		allDegraded += degraded
		allCopysets += p.Copysets
	}
	cluster.degraded = percentage(allDegraded, allCopysets)
}

// percentage rounds up, so that a small fault does not read as 0%.
func percentage(part, all int) uint64 {
	all = max(all, 1)
	return uint64((100*part + all - 1) / all)
}

// addDrives adds the drives, and the traffic of the cluster. The drives' counters include the last requests of a
// gateway that has died.
func (s *Sampler) addDrives(f *Frame, drives map[uint64]DriveReading) {
	cluster, complete := f.of(Cluster), len(drives) > 0
	next := make(map[uint64]driveBaseline, len(drives))
	for id, now := range drives {
		drive := f.of(Drive(id))
		drive.used, drive.measured = now.Used, true
		drive.node = now.Node
		before, seen := s.drives[id]
		traffic, continued := trafficSince(before.Traffic, now.Traffic)
		restarted := !continued || now.Syncs < before.Syncs || now.Reads < before.Reads
		if !seen || restarted {
			next[id], complete = driveBaseline{DriveReading: now}, false
			continue
		}
		var stalled time.Duration
		if before.Syncing && now.Syncs == before.Syncs {
			stalled = before.stalled + f.observed
		}
		next[id] = driveBaseline{now, stalled}
		drive.observed, drive.traffic = f.observed, traffic
		drive.stored, _ = trafficSince(before.Stored, now.Stored)
		drive.latency = meanOnly(now.Syncs-before.Syncs, now.SyncTime-before.SyncTime)
		drive.latency.Waiting = uint64(stalled.Microseconds())
		drive.readLatency = meanOnly(now.Reads-before.Reads, now.ReadTime-before.ReadTime)
		cluster.addTraffic(traffic)
	}
	s.drives = next
	if complete {
		cluster.observed = f.observed
	} else {
		cluster.traffic = client.Traffic{}
	}
}

// meanOnly returns the timings of requests whose distribution is unknown.
func meanOnly(requests uint64, took time.Duration) latency.Timings {
	if requests == 0 {
		return latency.Timings{}
	}
	return latency.Timings{Counts: map[uint64]uint64{0: requests}, Total: uint64(max(0, took.Microseconds()))}
}

// addAttachments adds the traffic and latency of the volumes and pools, and the latency of the cluster.
func (s *Sampler) addAttachments(f *Frame, attachments map[uint64]AttachmentReading) {
	cluster, newest := f.of(Cluster), uint64(0)
	next := make(map[uint64]AttachmentReading, len(attachments))
	known := make(map[Subject]bool) // whether any of the subject's attachments has a sample
	for id, now := range attachments {
		before, seen := s.attachments[id]
		if !now.Released {
			newest = max(newest, id)
		}
		if before.Released { // an earlier sample has its last requests
			next[id] = before
			continue
		}

		began := id > s.newest // after the previous reading, with counters of zero
		if now.Reported || began {
			next[id] = now
		}
		traffic, continued := trafficSince(before.Traffic, now.Traffic)
		hasTwoReadings := seen && now.Reported && continued // and the counters were not reset between them
		sampled := began || hasTwoReadings
		var timings latency.Timings
		if sampled {
			timings = now.Timings.Since(before.Timings)
			cluster.latency.Add(timings)
		}
		for _, subject := range now.subjects() {
			known[subject] = known[subject] || sampled
			if sampled {
				f.of(subject).addTraffic(traffic)
				f.of(subject).latency.Add(timings)
			}
		}
		if now.Backup {
			cluster.backups++
		}
	}
	for subject, sampled := range known {
		f.of(subject).observed = 0
		if sampled {
			f.of(subject).observed = f.observed
		}
	}
	s.attachments, s.newest = next, newest
}

func (a AttachmentReading) subjects() []Subject {
	if a.Volume == "" {
		return []Subject{Pool(a.Pool)}
	}
	return []Subject{Pool(a.Pool), Volume(a.Volume)}
}

// trafficSince returns the difference of two readings. continued is false if the counters were reset between them.
func trafficSince(before, now client.Traffic) (difference client.Traffic, continued bool) {
	readsReset := now.Reads < before.Reads || now.ReadBytes < before.ReadBytes
	writesReset := now.Writes < before.Writes || now.WrittenBytes < before.WrittenBytes
	if readsReset || writesReset {
		return client.Traffic{}, false
	}
	return client.Traffic{
		Reads: now.Reads - before.Reads, ReadBytes: now.ReadBytes - before.ReadBytes,
		Writes: now.Writes - before.Writes, WrittenBytes: now.WrittenBytes - before.WrittenBytes,
	}, true
}
