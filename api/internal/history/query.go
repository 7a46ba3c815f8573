package history

import (
	"cmp"
	"iter"
	"maps"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// Series returns the sum of some subjects in each interval of p. It omits the intervals about which nothing is known.
func (s *Store) Series(p Period, subjects ...Subject) []client.HistoryPoint {
	wanted := func(s Subject) bool { return slices.Contains(subjects, s) }
	return s.series(p, wanted, func(*Frame) []Subject { return subjects })
}

// NodeSeries is like Series for the drives that a node had in each interval. Frames of version 0.7.0 do not name a
// drive's node. There, a drive counts if it is among the present ones, or if another frame assigns it to the node.
func (s *Store) NodeSeries(p Period, node string, present []Subject) []client.HistoryPoint {
	own := make(map[Subject]bool)
	for _, drive := range present {
		own[drive] = true
	}
	for f := range s.since(p, Subject.isDrive) {
		for drive, of := range f.subjects {
			own[drive] = own[drive] || of.node == node
		}
	}

	return s.series(p, func(drive Subject) bool { return own[drive] }, func(f *Frame) []Subject {
		maps.DeleteFunc(f.subjects, func(_ Subject, of *figures) bool { return of.node != "" && of.node != node })
		return slices.Sorted(maps.Keys(f.subjects))
	})
}

// since returns the frames from the start of p to the present.
func (s *Store) since(p Period, wanted filter) iter.Seq[*Frame] {
	return func(yield func(*Frame) bool) {
		v := s.view()
		defer v.close()
		for _, i := range p.intervalsUntil(p.Now) {
			if f := v.frame(i, p.Now, wanted); f != nil && !yield(f) {
				return
			}
		}
	}
}

// series decodes the wanted subjects of each frame, and adds up those that summed selects.
func (s *Store) series(p Period, wanted filter, summed func(*Frame) []Subject) []client.HistoryPoint {
	v := s.view()
	defer v.close()
	points := []client.HistoryPoint{}
	for _, i := range p.intervals() {
		f := v.frame(i, p.Now, wanted)
		if f == nil {
			continue
		}
		if activity := f.activity(summed(f)...); activity != (client.Activity{}) {
			points = append(points, client.HistoryPoint{Time: uint64(i.start().UnixMicro()), Activity: activity})
		}
	}
	return points
}

// activity returns the sum of some subjects of one kind.
func (f *Frame) activity(subjects ...Subject) (a client.Activity) {
	var all figures
	for _, s := range subjects {
		of := f.subjects[s]
		if of == nil && s.isVolume() && !f.cut {
			of = &figures{observed: f.observed}
		}
		if of == nil {
			continue
		}
		all.extend(of)
		if of.measured {
			a.Used = cmp.Or(a.Used, new(uint64))
			*a.Used += of.used
		}
	}

	// The drives of a node may have run side by side, or one may have replaced another.
	if during := min(all.observed, f.observed); during > 0 {
		a.Rate = all.rate(during)
	}
	a.Degraded, a.Backups = all.degraded, all.backups

	longest := all.longest
	if summary, known := all.latency.Summary(); known {
		if longest > 0 { // drives report none
			summary, longest = summary.Reconcile(longest)
		}
		a.Latency = uint64(summary.Mean.Microseconds())
		if !subjects[0].isDrive() {
			a.LatencyP99 = uint64(summary.P99.Microseconds())
		}
	}
	a.LatencyMax = uint64(longest.Microseconds())

	if summary, known := all.readLatency.Summary(); known {
		a.ReadLatency = uint64(summary.Mean.Microseconds())
	}
	return a
}

func (f *figures) rate(during time.Duration) *client.HistoryRate {
	perSecond := func(n uint64) float64 { return float64(n) / during.Seconds() }
	return &client.HistoryRate{
		Reads: perSecond(f.traffic.Reads), ReadBytes: perSecond(f.traffic.ReadBytes),
		Writes: perSecond(f.traffic.Writes), WrittenBytes: perSecond(f.traffic.WrittenBytes),
		StoredWrites: perSecond(f.stored.Writes), StoredBytes: perSecond(f.stored.WrittenBytes),
	}
}
