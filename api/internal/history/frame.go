package history

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/latency"
)

// MaxVolumes is the number of volumes in a frame.
const MaxVolumes = 500

// A Subject is the cluster, or one of its pools, drives or volumes. Its first byte is the kind, and the rest the name.
type Subject string

// Cluster is the whole cluster.
const Cluster Subject = "c"

const poolKind, driveKind, volumeKind = "p", "d", "v"

// Pool returns the subject of a pool.
func Pool(name string) Subject { return Subject(poolKind + name) }

// Drive returns the subject of a chunkserver's drive.
func Drive(chunkserver uint64) Subject {
	return Subject(driveKind + strconv.FormatUint(chunkserver, 10))
}

// Volume returns the subject of the volume with a client.FileInfo.ID. That ID survives a rename, and is never reused.
func Volume(id string) Subject { return Subject(volumeKind + id) }

func (s Subject) isVolume() bool { return strings.HasPrefix(string(s), volumeKind) }

func (s Subject) isDrive() bool { return strings.HasPrefix(string(s), driveKind) }

func (s Subject) name() string { return string(s[1:]) }

// figures describes one subject during one interval.
type figures struct {
	observed time.Duration // the part of the interval that traffic covers; 0 if the traffic is unknown
	traffic  client.Traffic

	stored client.Traffic // a drive's writes, as the primary or not
	node   string         // of a drive; empty if it is unknown

	private PrivateCopy // zero unless the subject is a private copy

	// latency has the requests at the gateways or, for a drive, its syncs. readLatency has a drive's reads.
	// Drives report no histogram, so all their requests are in the bucket 0.
	latency, readLatency latency.Timings

	longest time.Duration // of the requests that ended or hung; 0 if it is unknown
	outages []Outage      // the result of union

	used     uint64 // bytes at the end of the interval, if measured
	measured bool

	degraded uint64 // the highest percentage of copysets that were missing a replica
	backups  uint64 // the highest number of snapshots that backups were reading
}

func (f *figures) addTraffic(t client.Traffic) {
	f.traffic.Reads += t.Reads
	f.traffic.ReadBytes += t.ReadBytes
	f.traffic.Writes += t.Writes
	f.traffic.WrittenBytes += t.WrittenBytes
}

// extend adds the figures of a later interval.
func (f *figures) extend(later *figures) {
	f.observed += later.observed
	f.addTraffic(later.traffic)
	f.stored.Writes += later.stored.Writes
	f.stored.WrittenBytes += later.stored.WrittenBytes
	f.node = cmp.Or(later.node, f.node)
	f.private = cmp.Or(later.private, f.private)

	if later.observed > 0 && uint64(later.longest.Microseconds()) >= f.latency.Waiting {
		f.latency.Waiting = 0 // the later interval counts that request
	}
	f.longest = max(f.longest, later.longest)
	f.addOutages(later.outages...)
	f.latency.Add(later.latency)
	f.readLatency.Add(later.readLatency)

	if later.measured {
		f.used, f.measured = later.used, true
	}
	f.degraded = max(f.degraded, later.degraded)
	f.backups = max(f.backups, later.backups)
}

// loadUnit is the amount of data that counts as one more operation. Without it, a backup that saturates the
// drives with a few large reads would rank below a quiet database.
const loadUnit = 64 << 10

// load ranks volumes by how busy they were.
func (f *figures) load() uint64 {
	t := f.traffic
	return t.Reads + t.Writes + (t.ReadBytes+t.WrittenBytes)/loadUnit
}

// active reports whether a volume is known to have had requests.
func (f *figures) active() bool {
	_, timed := f.latency.Summary()
	return timed || f.longest > 0 || f.load() > 0
}

// idle reports whether a volume is known to have had none.
func (f *figures) idle() bool { return f.observed > 0 && !f.active() }

// A Frame has the figures of all subjects for one interval.
type Frame struct {
	observed time.Duration // the part of the interval that was sampled
	subjects map[Subject]*figures

	// cut means that volumes were omitted although they may have had I/O. Otherwise an absent volume was idle.
	cut bool
}

func newFrame(observed time.Duration) *Frame {
	return &Frame{observed: observed, subjects: make(map[Subject]*figures)}
}

// of returns the figures of s, which it adds if they are absent.
func (f *Frame) of(s Subject) *figures {
	if f.subjects[s] == nil {
		f.subjects[s] = new(figures)
	}
	return f.subjects[s]
}

// stuck reports whether a volume has a request in flight, and has completed none.
func (f *figures) stuck() bool { return f.latency.Waiting > 0 && f.latency.Count() == 0 }

// ranked returns the subjects in the order of their claim to a place in the frame.
func (f *Frame) ranked() []Subject {
	return f.sorted(func(of *figures) bool { return of.stuck() || len(of.outages) > 0 })
}

// sorted returns the subjects. The volumes come last: first those that hung, and then the busiest.
func (f *Frame) sorted(hung func(*figures) bool) []Subject {
	const other, hanging, active, idle = 0, 1, 2, 3
	type rank struct {
		subject Subject
		class   int
		load    uint64
	}
	ranks := make([]rank, 0, len(f.subjects))
	for s, of := range f.subjects {
		switch {
		case !s.isVolume():
			ranks = append(ranks, rank{s, other, 0})
		case hung(of):
			ranks = append(ranks, rank{s, hanging, of.load()})
		case of.idle():
			ranks = append(ranks, rank{s, idle, 0})
		default:
			ranks = append(ranks, rank{s, active, of.load()})
		}
	}
	slices.SortFunc(ranks, func(a, b rank) int {
		return cmp.Or(cmp.Compare(a.class, b.class), cmp.Compare(b.load, a.load), cmp.Compare(a.subject, b.subject))
	})
	subjects := make([]Subject, len(ranks))
	for i, r := range ranks {
		subjects[i] = r.subject
	}
	return subjects
}

// A merger adds up consecutive frames.
type merger struct {
	sum *Frame

	// A volume was idle during each uncut frame that omits it. That time is uncut - listed[volume].
	uncut  time.Duration
	listed map[Subject]time.Duration
}

func newMerger() *merger { return &merger{sum: newFrame(0), listed: make(map[Subject]time.Duration)} }

// add adds the next frame.
func (m *merger) add(f *Frame) {
	m.sum.observed += f.observed
	m.sum.cut = m.sum.cut || f.cut
	if !f.cut {
		m.uncut += f.observed
	}
	for s, later := range f.subjects {
		m.sum.of(s).extend(later)
		if !f.cut {
			m.listed[s] += f.observed
		}
	}
}

// finish returns the sum. The merger cannot be used afterward.
func (m *merger) finish() *Frame {
	for s, of := range m.sum.subjects {
		if s.isVolume() {
			of.observed += m.uncut - m.listed[s]
		}
	}
	return m.sum
}

// buckets returns the upper bounds of the buckets of t in ascending order.
func buckets(t latency.Timings) []uint64 { return slices.Sorted(maps.Keys(t.Counts)) }
