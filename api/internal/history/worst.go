package history

import (
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/latency"
)

// addWorst adds the longest requests, and the times in which requests hung. Unlike the counters, these need no previous
// reading, so they survive a change of leader and the silence of a gateway.
func (s *Sampler) addWorst(f *Frame, attachments map[uint64]AttachmentReading) {
	next := make(map[uint64]uint64, len(attachments))
	for id, a := range attachments {
		next[id] = max(s.reports[id], a.Worst.Number)
		longest, hangs := a.worstAfter(s.reports[id], s.Recorded)
		if longest == 0 && len(hangs) == 0 {
			continue
		}

		for _, subject := range append(a.subjects(), Cluster) {
			of := f.of(subject)
			of.longest = max(of.longest, longest)
			of.addOutages(hangs...)
		}
	}
	s.reports = next
}

// worstAfter returns the waits that are newer than a report, including that of a request in flight. It omits the peaks
// that an earlier leader has recorded. Hangs may repeat, because they have their own times.
func (a AttachmentReading) worstAfter(report uint64, recorded time.Time) (longest time.Duration, hangs []Outage) {
	for _, peak := range a.Worst.Peaks {
		known := report == 0 && a.Received.Add(-peak.Age).Before(recorded)
		if peak.Report > report && !known {
			longest = max(longest, peak.Took)
		}
	}

	for _, hang := range a.Worst.Hangs {
		if end := a.Received.Add(-hang.Age); hang.Report > report {
			hangs = append(hangs, Outage{Kind: Hung, From: end.Add(-hang.Took), To: end})
		}
	}

	if !a.Reported {
		return longest, hangs
	}
	waiting := time.Duration(a.Timings.Waiting) * time.Microsecond
	if waiting > latency.MinOutage {
		hangs = append(hangs, Outage{Kind: Hung, From: a.Received.Add(-waiting), To: a.Received})
	}
	return max(longest, waiting), hangs
}

// addUnavailable adds an outage for each pool that two consecutive readings find unavailable. It shows outages during
// which no gateway had a request.
func (s *Sampler) addUnavailable(f *Frame, now time.Time, pools []client.Pool) {
	const overlap = time.Millisecond // so that the outages of consecutive frames join despite rounding
	next := make(map[string]bool)
	for _, p := range pools {
		next[p.Name] = p.Unavailable > 0
		if next[p.Name] && s.unavailable[p.Name] {
			outage := Outage{Kind: Unavailable, From: now.Add(-f.observed - overlap), To: now}
			f.of(Pool(p.Name)).addOutages(outage)
			f.of(Cluster).addOutages(outage)
		}
	}
	s.unavailable = next
}
