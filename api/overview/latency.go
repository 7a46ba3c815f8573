package overview

import (
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/latency"
)

// Latency is how long reads and writes have taken at their gateway, in microseconds. A request that hangs counts
// with its wait so far.
type Latency struct {
	Mean uint64
	P99  uint64 // the 99th percentile, which may be up to half too high
}

// latencyOf returns nil if there was no request.
func latencyOf(t latency.Timings) *Latency {
	s, known := t.Summary()
	if !known {
		return nil
	}
	return &Latency{uint64(s.Mean.Microseconds()), uint64(s.P99.Microseconds())}
}

// A timed is the latest heartbeat of an attachment.
type timed struct {
	at     time.Time
	all    latency.Timings
	recent latency.Timings // since the heartbeat that was seen before
}

// addLatencies sets the latency of each attachment whose gateway reports one, and that of them all. The list has
// arrived at the time received. mu must be held.
func (o *Observer) addLatencies(c *Cluster, received time.Time) {
	var sum latency.Timings
	next := make(map[uint64]timed)
	for i, a := range c.Attachments {
		if a.Timings == nil || !a.Connected {
			continue
		}
		last, known := o.timed[a.ID]
		t := last.advance(heartbeatTime(received, a.Silent), *a.Timings)
		if !known && isCurrent(a.Recent, a.Silent) && a.RecentTimings != nil {
			t.recent = latency.Timings(*a.RecentTimings)
		}
		next[a.ID], c.Attachments[i].Latency = t, latencyOf(t.recent)
		sum.Add(t.recent)
	}
	o.timed, c.Latency = next, latencyOf(sum)
}

func (last timed) advance(at time.Time, reported client.Timings) timed {
	all := latency.Timings(reported)
	switch {
	case last.at.IsZero():
		return timed{at, all, latency.Timings{Waiting: all.Waiting}}
	case at.Sub(last.at) < sameHeartbeat:
		return last
	}
	return timed{at, all, all.Since(last.all)}
}
