package showcase

import (
	"fmt"
	"math"
	"math/rand/v2"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/history"
	"github.com/localsnap/localsnap/chunkserver/latency"
	"github.com/localsnap/localsnap/fsm"
)

const (
	day    = 24 * time.Hour
	drives = 6
)

// A workload is the simulated use of one volume.
type workload struct {
	path, pool    string
	reads, writes float64 // per second, at the busiest time of the day
	size          float64 // of a request, in KiB
	used          float64 // GiB at the start
}

var workloads = []workload{
	{"/postgres", "default", 900, 620, 12, 212},
	{"/mail", "default", 260, 140, 24, 148},
	{"/gitlab", "default", 310, 90, 32, 96},
	{"/nextcloud", "default", 70, 25, 256, 410},
	{"/wiki", "default", 22, 6, 16, 11},
	{"/ci-cache", "scratch", 150, 110, 64, 57},
}

// A week simulates the counters of a small company's cluster. The load follows the office hours, and a backup runs each
// night. In the slow night, a drive becomes slow and then drops out, and its replicas are rebuilt. Earlier in the week,
// the cluster was off for some hours.
type week struct {
	end       time.Time
	ids       []string // of the workloads' volumes
	slowDrive uint64   // its chunkserver ID
	random    *rand.Rand
	reading   history.Reading
	trend     float64 // slow noise around 0
}

// slowNight returns when the drive becomes slow: at 01:00 UTC, between 8 and 32 hours before the end.
func (w *week) slowNight() time.Time { return w.end.Add(-9 * time.Hour).Truncate(day).Add(time.Hour) }

const slowTime, rebuildTime = 3 * time.Hour, 2 * time.Hour

func (w *week) events(drive string) []fsm.Event {
	event := func(after time.Duration, key string, severity fsm.Severity, what string) fsm.Event {
		return fsm.Event{Key: key, Severity: severity, What: what, Time: uint64(w.slowNight().Add(after).UnixMicro())}
	}
	return []fsm.Event{
		event(10*time.Minute, "slow", fsm.Warning, fmt.Sprintf("drive %s is slow", drive)),
		event(slowTime, "rebuild", fsm.Note, "a rebuild began"),
		event(slowTime+rebuildTime, "rebuild", fsm.Note, "the rebuild ended"),
		event(slowTime+rebuildTime, "slow", fsm.Resolved, fmt.Sprintf("drive %s keeps up again", drive)),
	}
}

func within(t, from time.Time, length time.Duration) bool {
	return !t.Before(from) && t.Before(from.Add(length))
}

// record records the last part of the week.
func (w *week) record(store *history.Store, length time.Duration) {
	w.reading = history.Reading{
		Drives: make(map[uint64]history.DriveReading), Attachments: make(map[uint64]history.AttachmentReading), Space: make(map[string]uint64),
	}
	for i, load := range workloads {
		w.reading.Space[w.ids[i]] = uint64(load.used * (1 << 30))
	}
	var sampler history.Sampler
	off := w.slowNight().Add(-3*day - 7*time.Hour)
	for now := w.end.Add(-length); !now.After(w.end); now = now.Add(history.Step) {
		if within(now, off, 4*time.Hour) {
			w.reading.Outages = []history.Outage{{Kind: history.Leaderless, From: off, To: now}}
			continue
		}
		w.advance(now)
		if frame := sampler.Sample(now, w.reading); frame != nil {
			store.Add(now, frame)
		}
		w.reading.Outages = nil
	}
}

// advance adds the Step that ends at now to the counters.
func (w *week) advance(now time.Time) {
	w.trend = 0.995*w.trend + 0.012*w.random.NormFloat64()
	hour := now.Sub(now.Truncate(day)).Hours()
	office := math.Exp(-math.Pow((hour-13)/4.5, 4))
	if weekday := now.UTC().Weekday(); weekday == time.Saturday || weekday == time.Sunday {
		office /= 5
	}
	level := (0.15 + 0.85*office) * math.Exp(w.trend)
	slow, rebuilding := within(now, w.slowNight(), slowTime), within(now, w.slowNight().Add(slowTime), rebuildTime)
	backingUp := hour >= 22 && hour < 23

	sync := time.Duration((0.5 + 0.4*level) * float64(time.Millisecond))
	if backingUp || rebuilding {
		sync *= 2
	}
	wait := sync + 200*time.Microsecond
	if slow {
		wait *= 25
	}

	var all client.Traffic
	pools := []client.Pool{{Name: "default", Copysets: 100}, {Name: "scratch", Copysets: 100}}
	for i, load := range workloads {
		requests := func(perSecond float64) uint64 {
			return uint64(perSecond * level * history.Step.Seconds() * (0.8 + 0.4*w.random.Float64()))
		}
		t := client.Traffic{Reads: requests(load.reads), Writes: requests(load.writes)}
		t.ReadBytes, t.WrittenBytes = t.Reads*uint64(load.size)<<10, t.Writes*uint64(load.size)<<10
		if backingUp && load.path == "/nextcloud" {
			t.Reads, t.ReadBytes = t.Reads+1500, t.ReadBytes+1500<<20
		}
		a := w.reading.Attachments[uint64(i+1)]
		timings := w.timings(t.Reads+t.Writes, time.Duration(float64(wait)*(1+load.size/256)))
		timings.Add(a.Timings)
		w.reading.Attachments[uint64(i+1)] = history.AttachmentReading{
			Volume: w.ids[i], Pool: load.pool, Backup: backingUp, Reported: true, Traffic: plus(a.Traffic, t, 1), Timings: timings,
			Worst: w.worst(now, a.Worst.Number+1, 8*wait), Received: now,
		}
		all = plus(all, t, 1)
		w.reading.Space[w.ids[i]] += t.WrittenBytes / 50
		for p := range pools {
			if pools[p].Name == load.pool {
				pools[p].Used += w.reading.Space[w.ids[i]]
			}
		}
	}
	if rebuilding {
		pools[0].Degraded = int(50 - 50*now.Sub(w.slowNight().Add(slowTime))/rebuildTime)
	}
	w.reading.Pools = pools

	for id := uint64(1); id <= drives; id++ {
		took := time.Duration(float64(sync) * (0.85 + 0.05*float64(id)))
		if slow && id == w.slowDrive {
			took *= 60
		}
		d, syncs := w.reading.Drives[id], all.Writes/4
		w.reading.Drives[id] = history.DriveReading{
			Traffic: plus(d.Traffic, all, drives), Stored: plus(d.Stored, all, drives/3), Used: (3*pools[0].Used + 2*pools[1].Used) / drives,
			Syncs: d.Syncs + syncs, SyncTime: d.SyncTime + time.Duration(syncs)*took,
			Reads: d.Reads + syncs, ReadTime: d.ReadTime + time.Duration(syncs)*took/4,
		}
	}
}

// worst returns a report whose longest request is at least as long as usual. Requests hang when the slow drive drops out.
func (w *week) worst(now time.Time, report uint64, usual time.Duration) latency.Worst {
	if now.Equal(w.slowNight().Add(slowTime)) {
		hang := []latency.Wait{{Report: report, Took: 14 * time.Second}}
		return latency.Worst{Number: report, Peaks: hang, Hangs: hang}
	}
	took := time.Duration(float64(usual) * (1 + w.random.ExpFloat64()/4))
	return latency.Worst{Number: report, Peaks: []latency.Wait{{Report: report, Took: took}}}
}

// timings spreads requests around a mean.
func (w *week) timings(requests uint64, mean time.Duration) latency.Timings {
	t := latency.Timings{Counts: make(map[uint64]uint64), Total: requests * uint64(mean.Microseconds())}
	for _, part := range []struct{ share, factor float64 }{{0.6, 0.7}, {0.3, 1.3}, {0.085, 2}, {0.015, 3 + 2*w.random.Float64()}} {
		bound := math.Exp2(math.Ceil(2*math.Log2(part.factor*float64(mean.Microseconds()))) / 2)
		t.Counts[uint64(bound)] += uint64(math.Round(part.share * float64(requests)))
	}
	return t
}

// plus returns a plus one of some equal parts of b.
func plus(a, b client.Traffic, parts uint64) client.Traffic {
	return client.Traffic{
		Reads: a.Reads + b.Reads/parts, ReadBytes: a.ReadBytes + b.ReadBytes/parts,
		Writes: a.Writes + b.Writes/parts, WrittenBytes: a.WrittenBytes + b.WrittenBytes/parts,
	}
}
