package volume

import (
	"context"

	"github.com/localsnap/localsnap/chunkserver/latency"
	"github.com/localsnap/localsnap/chunkserver/meter"
)

// Stats describes a session. Its counters start at Connect.
type Stats struct {
	Leader   bool // whether the session is connected to the metadata leader
	Volumes  int  // open volumes
	InFlight int  // requests without a reply yet

	Traffic meter.Amounts
	Reads   meter.Distribution // latency, sampled once per meter.Sampled requests
	Writes  meter.Distribution // latency, sampled likewise
	Retries uint64             // requests resent because a chunkserver did not reply or rejected them

	LocalReads uint64 // chunk reads that a secondary in this process served
}

// Stats returns the session's current statistics.
func (s *Session) Stats() Stats {
	s.mu.Lock()
	defer s.mu.Unlock()
	stats := Stats{
		Leader:  s.leader != nil,
		Volumes: len(s.volumes),
		Traffic: s.past,
		Reads:   s.reads.Seen(),
		Writes:  s.writes.Seen(),
		Retries: s.retries.Load(),

		LocalReads: s.localReads.Load(),
	}
	for v := range s.volumes {
		stats.InFlight += v.requests.count()
		stats.Traffic = stats.Traffic.Plus(v.traffic.Seen())
	}
	return stats
}

// traffic returns the I/O counters of volumes by attachment, for the heartbeat to the leader.
func traffic(volumes []*Volume) map[uint64]meter.Amounts {
	traffic := make(map[uint64]meter.Amounts)
	for _, v := range volumes {
		traffic[v.attachment.id] = v.traffic.Seen()
	}
	return traffic
}

// timings is like traffic, for the latencies.
func timings(volumes []*Volume) map[uint64]latency.Timings {
	timings := make(map[uint64]latency.Timings)
	for _, v := range volumes {
		timings[v.attachment.id] = v.latency.Read()
	}
	return timings
}

// worst is like traffic, for the longest waits.
func worst(volumes []*Volume) map[uint64]latency.Worst {
	worst := make(map[uint64]latency.Worst)
	for _, v := range volumes {
		worst[v.attachment.id] = v.latency.Worst()
	}
	return worst
}

// A timing is a read or write that is being timed.
type timing struct {
	volume  *Volume
	request latency.Request
	sample  *meter.Durations // the session's histogram, if the request is one of its samples
}

// beginRead counts a read of n bytes. The caller must end the result.
func (v *Volume) beginRead(ctx context.Context, n int) timing {
	t := timing{volume: v, request: v.latency.Begin(latency.DelayOf(ctx))}
	if v.traffic.Read(n) {
		t.sample = &v.session.reads
	}
	return t
}

// beginWrite is like beginRead.
func (v *Volume) beginWrite(ctx context.Context, n int) timing {
	t := timing{volume: v, request: v.latency.Begin(latency.DelayOf(ctx))}
	if v.traffic.Write(n) {
		t.sample = &v.session.writes
	}
	return t
}

func (t timing) end() {
	took := t.volume.latency.End(t.request)
	if t.sample != nil {
		t.sample.Add(took)
	}
}
