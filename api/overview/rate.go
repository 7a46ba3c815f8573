package overview

import (
	"maps"
	"sync"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/meter"
	"github.com/localsnap/localsnap/internal/timebudget"
)

// Rate is client I/O per second.
type Rate struct {
	ReadsPerSecond, ReadBytesPerSecond, WritesPerSecond, WrittenBytesPerSecond float64
}

func (r Rate) operations() float64 { return r.ReadsPerSecond + r.WritesPerSecond }

// Plus returns the sum of two rates.
func (r Rate) Plus(other Rate) Rate {
	return Rate{
		r.ReadsPerSecond + other.ReadsPerSecond, r.ReadBytesPerSecond + other.ReadBytesPerSecond,
		r.WritesPerSecond + other.WritesPerSecond, r.WrittenBytesPerSecond + other.WrittenBytesPerSecond,
	}
}

// Observer computes I/O rates and latencies from the counters seen by successive calls of Look. The zero value is
// ready to use. It is safe for concurrent use.
type Observer struct {
	mu     sync.Mutex
	counts map[string]*count
	timed  map[uint64]timed // by attachment
}

// count is the latest sample from one chunkserver or attachment.
type count struct {
	at      time.Time
	traffic client.Traffic
	rate    Rate
	seen    bool // since the last call of forget
}

// sameHeartbeat is the distance below which two samples are probably one, because the times of heartbeats are inexact.
const sameHeartbeat = 200 * time.Millisecond

// heartbeatTime returns the time that is silent microseconds before received.
func heartbeatTime(received time.Time, silent uint64) time.Time {
	return received.Add(-time.Duration(silent) * time.Microsecond)
}

// maxRecentAge is the silence after which a source's recent I/O no longer describes the present.
const maxRecentAge = 2 * timebudget.GatewayHeartbeat

// isCurrent reports whether the leader has reported recent I/O of a source that is still sending heartbeats.
func isCurrent(r *client.Recent, silent uint64) bool {
	return r != nil && r.Period > 0 && time.Duration(silent)*time.Microsecond < maxRecentAge
}

// rateOf returns the rate of the I/O in a period.
func rateOf(a meter.Amounts, period time.Duration) Rate {
	per := func(n uint64) float64 { return float64(n) / period.Seconds() }
	return Rate{per(a.Reads), per(a.ReadBytes), per(a.Writes), per(a.WrittenBytes)}
}

// rate records a sample and returns the latest rate. Until the second sample, that is the rate of recent, or zero. The
// sample dates from the source's last heartbeat, silent microseconds before received. mu must be held.
func (o *Observer) rate(who string, received time.Time, silent uint64, t client.Traffic, recent *client.Recent) Rate {
	if o.counts == nil {
		o.counts = make(map[string]*count)
	}
	last, known := o.counts[who]
	next := &count{heartbeatTime(received, silent), t, Rate{}, true}
	if !known {
		if isCurrent(recent, silent) {
			next.rate = rateOf(meter.Amounts(recent.Traffic), time.Duration(recent.Period)*time.Microsecond)
		}
		o.counts[who] = next
		return next.rate
	}
	last.seen = true
	passed := next.at.Sub(last.at)
	if passed < sameHeartbeat {
		return last.rate
	}
	next.rate = rateOf(meter.Amounts(t).Since(meter.Amounts(last.traffic)), passed)
	o.counts[who] = next
	return next.rate
}

// forget drops the sources that have not been seen since the previous call. mu must be held.
func (o *Observer) forget() {
	maps.DeleteFunc(o.counts, func(_ string, c *count) bool {
		gone := !c.seen
		c.seen = false
		return gone
	})
}
