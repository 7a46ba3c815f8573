package history

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/latency"
)

// midnight begins an interval of every tier.
var midnight = time.Date(2026, 3, 2, 0, 0, 0, 0, time.UTC)

// activities returns the activity of a subject in the sample that each reading but the first completes.
func activities(t *testing.T, subject Subject, readings ...Reading) (all []client.Activity) {
	t.Helper()
	var s Sampler
	for n, r := range readings {
		f := s.Sample(midnight.Add(time.Duration(n)*Step), r)
		if (f == nil) != (n == 0) {
			t.Fatalf("reading %d yields the frame %v", n, f)
		}
		if f != nil {
			all = append(all, encode(interval{0, 1}, f).decode(everything).activity(subject))
		}
	}
	return all
}

func writing(perSecond float64) *client.HistoryRate { return &client.HistoryRate{Writes: perSecond} }

func expect[T any](t *testing.T, what string, got, want T) {
	t.Helper()
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("%s (-want +got):\n%s", what, diff)
	}
}

// attached returns a reading with one attachment of the volume v.
func attached(writes uint64, timings latency.Timings) Reading {
	a := AttachmentReading{Volume: "v", Pool: "p", Reported: true, Traffic: client.Traffic{Writes: writes}, Timings: timings}
	return Reading{Pools: []client.Pool{{Name: "p", Unmeasured: true}}, Attachments: map[uint64]AttachmentReading{7: a}}
}

func TestLatency(t *testing.T) {
	t.Parallel()
	first := latency.Timings{Counts: map[uint64]uint64{1024: 1e6}, Total: 1e9}
	second := latency.Timings{Counts: map[uint64]uint64{1024: 1e6 + 147, 8192: 3}, Total: 1e9 + 165_000}
	hanging := second
	hanging.Waiting = 14e6
	for _, subject := range []Subject{Volume("v"), Pool("p")} {
		expect(t, string(subject), activities(t, subject, attached(1e6, first), attached(1e6+150, second), attached(1e6+150, second), attached(1e6+150, hanging)),
			[]client.Activity{
				{Rate: writing(10), Latency: 1100, LatencyP99: 8192},
				{Rate: writing(0)},
				{Rate: writing(0), Latency: 14e6, LatencyP99: 14e6, LatencyMax: 14e6},
			})
	}
}

func TestPercentileDoesNotExceedTheLongestRequest(t *testing.T) {
	t.Parallel()
	slow := latency.Timings{Counts: map[uint64]uint64{1024: 14, 786_432: 1}, Total: 544_000}
	for longest, want := range map[time.Duration]uint64{
		530 * time.Millisecond: 530_000,
		time.Millisecond:       524_288, // the report has missed the slow request, so only the lower bound of its bucket is known
	} {
		reading := attached(15, slow)
		a := reading.Attachments[7]
		a.Worst = latency.Worst{Number: 1, Peaks: []latency.Wait{{Report: 1, Took: longest}}}
		reading.Attachments[7] = a

		for _, subject := range []Subject{Volume("v"), Pool("p"), Cluster} {
			got := activities(t, subject, attached(0, latency.Timings{}), reading)[0]
			expect(t, string(subject), []uint64{got.LatencyP99, got.LatencyMax}, []uint64{want, want})
		}
	}
}

func TestOlderGatewayHasNoLatency(t *testing.T) {
	t.Parallel()
	got := activities(t, Volume("v"), attached(0, latency.Timings{}), attached(300, latency.Timings{}))
	expect(t, "the volume", got, []client.Activity{{Rate: writing(20)}})
}

// A silent gateway leaves a gap, and its return is no spike. A new leader starts with such gateways.
func TestSilentGateway(t *testing.T) {
	t.Parallel()
	silent := attached(0, latency.Timings{})
	silent.Attachments[7] = AttachmentReading{Volume: "v", Pool: "p"}
	at := func(writes uint64) Reading { return attached(writes, latency.Timings{}) }
	for _, subject := range []Subject{Volume("v"), Pool("p")} {
		got := activities(t, subject, silent, at(1e9), at(1e9+15), silent, at(1e9+3000), at(1e9+3030))
		expect(t, string(subject), got, []client.Activity{{}, {Rate: writing(1)}, {}, {}, {Rate: writing(2)}})
	}
}

func TestNewAttachmentCountsFromZero(t *testing.T) {
	t.Parallel()
	got := activities(t, Volume("v"), Reading{}, attached(300, latency.Timings{}), Reading{Space: map[string]uint64{"v": 4096}})
	expect(t, "the volume", got, []client.Activity{{Rate: writing(20)}, {Rate: writing(0), Used: new(uint64(4096))}})
}

func TestDrive(t *testing.T) {
	t.Parallel()
	at := func(writes, syncs uint64, syncing bool) Reading {
		return Reading{Drives: map[uint64]DriveReading{3: {
			Traffic: client.Traffic{Writes: writes}, Used: 1,
			Syncs: syncs, SyncTime: time.Duration(syncs) * 2 * time.Millisecond, Syncing: syncing, Reads: writes, ReadTime: time.Duration(writes) * time.Millisecond,
		}}}
	}
	readings := []Reading{at(1e6, 1e6, false), at(1e6+150, 1e6+9, true), at(1e6+150, 1e6+9, true), at(1e6+150, 1e6+9, true), {}, at(2e6, 2e6, false), at(15, 1, false)}
	used := new(uint64(1))
	expect(t, "the drive", activities(t, Drive(3), readings...), []client.Activity{
		{Rate: &client.HistoryRate{Writes: 10, StoredWrites: 10}, Latency: 2000, ReadLatency: 1000, Used: used},
		{Rate: writing(0), Latency: 15e6, Used: used}, // it hangs
		{Rate: writing(0), Latency: 30e6, Used: used},
		{},           // it is down
		{Used: used}, // it has returned
		{Used: used}, // it has restarted
	})
	var rates []*client.HistoryRate
	for _, a := range activities(t, Cluster, readings...) {
		rates = append(rates, a.Rate)
	}
	expect(t, "the cluster", rates, []*client.HistoryRate{writing(10), writing(0), writing(0), nil, nil, nil})
}

func TestPoolsAndBackups(t *testing.T) {
	t.Parallel()
	r := Reading{
		Pools:       []client.Pool{{Name: "a", Used: 5, Copysets: 64, Degraded: 1}, {Name: "b", Used: 6, Copysets: 192}},
		Attachments: map[uint64]AttachmentReading{1: {Pool: "a", Backup: true, Reported: true}},
	}
	expect(t, "the pool", activities(t, Pool("a"), r, r), []client.Activity{{Rate: writing(0), Used: new(uint64(5)), Degraded: 2}})
	expect(t, "the cluster", activities(t, Cluster, r, r), []client.Activity{{Used: new(uint64(11)), Degraded: 1, Backups: 1}})
}

func TestNoSampleAfterASuspend(t *testing.T) {
	t.Parallel()
	var s Sampler
	s.Sample(midnight, Reading{})
	if f := s.Sample(midnight.Add(time.Hour), Reading{}); f != nil {
		t.Errorf("an hour became one sample: %v", f)
	}
}

// A sample omits the quietest volumes. They are then unknown, and not idle. A hanging volume is never omitted.
func TestBusiestVolumes(t *testing.T) {
	t.Parallel()
	r := Reading{Attachments: map[uint64]AttachmentReading{1: {Volume: "hanging", Reported: true, Timings: latency.Timings{Waiting: 9e6}}}}
	for n := range uint64(MaxVolumes) {
		r.Attachments[2+n] = AttachmentReading{Volume: fmt.Sprint(n), Reported: true, Traffic: client.Traffic{Writes: 15 * (n + 1)}}
	}
	for volume, want := range map[string]client.Activity{
		"0": {}, "1": {Rate: writing(2)}, "hanging": {Rate: writing(0), Latency: 9e6, LatencyP99: 9e6, LatencyMax: 9e6},
	} {
		expect(t, volume, activities(t, Volume(volume), Reading{}, r)[0], want)
	}

	// Omitting idle volumes hides nothing.
	r = Reading{Space: make(map[string]uint64)}
	for n := range 2 * MaxVolumes {
		r.Space[fmt.Sprint(n)] = 1
	}
	got := activities(t, Volume("999"), r, r)
	if !slices.ContainsFunc(got, func(a client.Activity) bool { return a.Rate != nil && a.Used == nil }) {
		t.Errorf("an omitted idle volume has the activity %+v", got)
	}
}

// The last requests of an attachment count once, although several readings list it.
func TestReleasedAttachment(t *testing.T) {
	t.Parallel()
	released := Reading{Attachments: map[uint64]AttachmentReading{
		7: {Volume: "v", Reported: true, Released: true, Traffic: client.Traffic{Writes: 45}},
		9: {Volume: "v", Reported: true, Released: true, Traffic: client.Traffic{Writes: 150}}, // no reading has found it open
	}}
	got := activities(t, Volume("v"), attached(30, latency.Timings{}), released, released, Reading{})
	expect(t, "the volume", got, []client.Activity{{Rate: writing(11)}, {Rate: writing(0)}, {Rate: writing(0)}})
}

func TestNodeKeepsThePastOfItsDrives(t *testing.T) {
	t.Parallel()
	s, now := newStore(t), midnight
	for _, nodes := range []map[uint64]string{
		{1: "", 2: "", 3: ""}, // by version 0.7.0
		{1: "m1", 2: "m1", 3: "m2"},
		{4: "m1", 2: "m1", 3: "m2"}, // 1 was replaced
		{4: "m1", 2: "m2", 3: "m2"}, // 2 has moved
	} {
		f := newFrame(Step)
		for id, node := range nodes {
			*f.of(Drive(id)) = figures{observed: Step, node: node, stored: client.Traffic{Writes: 15 * id}}
		}
		now = now.Add(Step)
		s.Add(now, f)
	}

	// Within one step, a drive that has moved belongs to its last node.
	for length, want := range map[time.Duration][]float64{time.Hour: {3, 3, 6, 4}, day: {2.5}} {
		var got []float64
		for _, p := range s.NodeSeries(last(length, now), "m1", []Subject{Drive(4)}) {
			got = append(got, p.Rate.StoredWrites)
		}
		expect(t, length.String(), got, want)
	}
}
