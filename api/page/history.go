package page

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/overview"
)

const (
	samplePeriod = 15 * time.Second
	historySpan  = time.Hour

	// maxSampled limits the volumes in one sample to the busiest.
	maxSampled = 500
)

// history holds the samples of the last hour in memory. It is safe for concurrent use.
type history struct {
	mu      sync.Mutex
	samples []sample // oldest first; the elements are immutable

	// Only add uses these.
	previous     time.Time // of the last call
	newest       uint64    // largest attachment ID seen
	chunkservers map[uint64]counters
	attachments  map[uint64]counters
}

// sample is the state of the cluster at one time, and its mean I/O rates since the previous sample.
// Unknown values are NaN.
type sample struct {
	at       time.Time
	rate     overview.Rate
	used     float64                  // bytes, before replication
	degraded float64                  // percentage of the copysets
	volumes  map[string]overview.Rate // those with I/O, by client.FileInfo.ID
	cut      bool                     // volumes omits some that had I/O
}

// counters is a reading of the I/O counters of a chunkserver or attachment.
type counters struct {
	at time.Time
	client.Traffic
}

// record takes a sample every samplePeriod until ctx ends. c must act as an administrator.
func (h *history) record(ctx context.Context, c *client.Client) {
	tick := time.NewTicker(samplePeriod)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			h.poll(ctx, c)
		}
	}
}

// poll takes one sample. A failure leaves a gap in the graphs.
func (h *history) poll(ctx context.Context, c *client.Client) {
	ctx, cancel := context.WithTimeout(ctx, pageTimeout)
	defer cancel()
	fleet, err := c.ListChunkservers(ctx, client.ListChunkserversRequest{})
	if err != nil {
		return
	}
	now := time.Now()
	open, err := c.ListAttachments(ctx, client.ListAttachmentsRequest{})
	if err != nil {
		return
	}
	pools, _ := c.ListPools(ctx, client.ListPoolsRequest{}) // an older leader has none
	h.add(now, fleet, open.Attachments, pools.Pools)
}

// add derives a sample from the leader's replies. The first call only reads the counters.
func (h *history) add(now time.Time, fleet client.ChunkserversReply, open []client.Attachment, pools []client.Pool) {
	s := sample{at: now, used: float64(fleet.Taken), degraded: degradedPercent(pools), volumes: make(map[string]overview.Rate)}
	if fleet.Taken == 0 && fleet.Promised > 0 {
		s.used = math.NaN()
	}

	chunkservers := make(map[uint64]counters, len(fleet.Chunkservers))
	for _, c := range fleet.Chunkservers {
		var rate overview.Rate
		chunkservers[c.ID], rate = h.chunkservers[c.ID].advance(now, c.Connected, c.Traffic)
		s.rate = s.rate.Plus(rate)
	}
	attachments, newest := make(map[uint64]counters, len(open)), h.newest
	for _, a := range open {
		last := h.attachments[a.ID]
		if a.ID > h.newest { // it began after the previous call, with counters of zero
			last.at = h.previous
		}
		var rate overview.Rate
		if attachments[a.ID], rate = last.advance(now, a.Connected, a.Traffic); operations(rate) > 0 {
			s.volumes[a.FileID] = s.volumes[a.FileID].Plus(rate)
		}
		newest = max(newest, a.ID)
	}
	s.keepBusiest()
	first := h.previous.IsZero()
	h.previous, h.newest, h.chunkservers, h.attachments = now, newest, chunkservers, attachments
	if first {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.samples = append(slices.DeleteFunc(h.samples, func(old sample) bool { return now.Sub(old.at) > historySpan }), s)
}

// degradedPercent returns the share of the copysets that are missing a replica, or NaN if there are none at all.
func degradedPercent(pools []client.Pool) float64 {
	degraded, all := 0, 0
	for _, p := range pools {
		degraded += p.Waiting + p.Unavailable + p.Degraded
		all += p.Copysets
	}
	return math.Ceil(100 * float64(degraded) / float64(all))
}

// advance returns the reading that follows last, and the mean rate between them. The rate is zero if
// last is the zero value or the source has restarted.
func (last counters) advance(now time.Time, connected bool, t client.Traffic) (counters, overview.Rate) {
	// A new leader reports zeros until it receives a heartbeat.
	if !connected || t == (client.Traffic{}) && last.Traffic != t {
		return last, overview.Rate{}
	}
	if last.at.IsZero() || t.Reads < last.Reads || t.ReadBytes < last.ReadBytes || t.Writes < last.Writes || t.WrittenBytes < last.WrittenBytes {
		return counters{now, t}, overview.Rate{}
	}
	per := func(n uint64) float64 { return float64(n) / now.Sub(last.at).Seconds() }
	return counters{now, t}, overview.Rate{
		ReadsPerSecond: per(t.Reads - last.Reads), ReadBytesPerSecond: per(t.ReadBytes - last.ReadBytes),
		WritesPerSecond: per(t.Writes - last.Writes), WrittenBytesPerSecond: per(t.WrittenBytes - last.WrittenBytes),
	}
}

func operations(r overview.Rate) float64 { return r.ReadsPerSecond + r.WritesPerSecond }

func (s *sample) keepBusiest() {
	s.cut = len(s.volumes) > maxSampled
	if !s.cut {
		return
	}
	ids := slices.SortedFunc(maps.Keys(s.volumes), func(a, b string) int { return cmp.Compare(operations(s.volumes[b]), operations(s.volumes[a])) })
	kept := make(map[string]overview.Rate, maxSampled) // deleting would not shrink the map
	for _, id := range ids[:maxSampled] {
		kept[id] = s.volumes[id]
	}
	s.volumes = kept
}

// latestRates returns the I/O rate of each active volume by its ID, or nil if there is no current sample.
func (h *history) latestRates(now time.Time) map[string]overview.Rate {
	h.mu.Lock()
	defer h.mu.Unlock()
	if n := len(h.samples); n > 0 && now.Sub(h.samples[n-1].at) < 2*samplePeriod {
		return h.samples[n-1].volumes
	}
	return nil
}

// recent returns the samples of the hour before now.
func (h *history) recent(now time.Time) []sample {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(h.samples), func(s sample) bool { return now.Sub(s.at) > historySpan })
}
