package recorder

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/internal/history"
	"github.com/localsnap/localsnap/api/internal/leadertest"
	"github.com/localsnap/localsnap/chunkserver/latency"
	"github.com/localsnap/localsnap/chunkserver/meter"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
)

// newBusyLeader returns a cluster whose volumes are all attached and busy.
func newBusyLeader(b *testing.B, volumes int) fakeLeader {
	w := fakeLeader{Metadata: leadertest.New(b)}
	var entries []fsm.LogEntry
	for i := range volumes {
		path := fmt.Sprint("/v", i)
		for _, c := range []fsm.Command{
			fsm.CreateVolume{User: "ann", Path: path, Size: 1 << 30, Time: uint64(leadertest.Epoch.UnixMicro())},
			fsm.Attach{Path: path, Gateway: "test", Session: uuid.New()},
		} {
			entries = append(entries, fsm.LogEntry{Index: w.FSM.Applied() + uint64(len(entries)) + 1, Data: fsm.Encode(c, fsm.Format)})
		}
	}
	w.gateway = cluster.Gateway{Connected: true, Traffic: make(map[uint64]meter.Amounts), Timings: make(map[uint64]latency.Timings)}
	for _, result := range w.FSM.Apply(entries) {
		if result.Err != nil {
			b.Fatal(result.Err)
		}
	}
	for id := range uint64(volumes) {
		timings := latency.Timings{Counts: make(map[uint64]uint64), Total: 1e7}
		for bucket := range 20 {
			timings.Counts[uint64(128+64*(bucket%2))<<(bucket/2)] = 500
		}
		w.gateway.Traffic[id+1], w.gateway.Timings[id+1] = meter.Amounts{Reads: 5000 + id, ReadBytes: 1 << 27, Writes: 5000, WrittenBytes: 1 << 27}, timings
	}
	return w
}

// sample returns a frame in which each volume had all of its I/O.
func (w fakeLeader) sample(b *testing.B) *history.Frame {
	reading, err := readCounters(w)
	if err != nil {
		b.Fatal(err)
	}
	var sampler history.Sampler
	sampler.Sample(leadertest.Epoch, history.Reading{})
	return sampler.Sample(leadertest.Epoch.Add(history.Step), reading)
}

// BenchmarkHistory measures a sample, and queries of a history whose slots are all in use.
func BenchmarkHistory(b *testing.B) {
	const day = 24 * time.Hour
	for _, volumes := range []int{100, 10_000} {
		w, path, now := newBusyLeader(b, volumes), filepath.Join(b.TempDir(), "history"), leadertest.Epoch
		store, frame := history.NewStore(path), w.sample(b)
		for _, step := range []time.Duration{day, 2 * time.Hour, 30 * time.Minute, 5 * time.Minute, history.Step} {
			for range 400 {
				now = now.Add(step)
				store.Add(now, frame)
			}
		}
		if err := store.Flush(); err != nil {
			b.Fatal(err)
		}
		file, err := os.Stat(path)
		if err != nil {
			b.Fatal(err)
		}
		period := history.Period{From: now.Add(-365 * day), To: now, Now: now}
		b.Run(fmt.Sprint(volumes, "/series"), func(b *testing.B) {
			for b.Loop() {
				store.Series(period, history.Cluster)
			}
		})
		b.Run(fmt.Sprint(volumes, "/ranking"), func(b *testing.B) {
			for b.Loop() {
				store.Rank(period).Lists()
			}
		})
		b.Run(fmt.Sprint(volumes, "/sample"), func(b *testing.B) {
			for b.Loop() {
				now = now.Add(history.Step)
				store.Add(now, w.sample(b))
			}
			b.ReportMetric(float64(len(store.Export(now, history.Digest{})[0]))/(1<<10), "KiB/frame")
			b.ReportMetric(float64(file.Size())/(1<<20), "MiB/file")
		})
	}
}
