package overview

import (
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// Heartbeats are independent of polling. A sample seen twice changes nothing, and a restart does
// not produce a spike.
func TestRates(t *testing.T) {
	t.Parallel()
	o, began := new(Observer), time.Now()
	for _, look := range []struct {
		at     time.Duration // when the answer was heard
		silent time.Duration
		writes uint64
		want   float64
	}{
		{time.Second, 500 * time.Millisecond, 1000, 0},
		{2 * time.Second, 500 * time.Millisecond, 1100, 100},
		{3 * time.Second, 1490 * time.Millisecond, 1100, 100}, // the same heartbeat
		{4 * time.Second, 500 * time.Millisecond, 1500, 200},
		{5 * time.Second, 500 * time.Millisecond, 7, 0},
		{6 * time.Second, 500 * time.Millisecond, 8, 1},
	} {
		got := o.rate("x", began.Add(look.at), uint64(look.silent.Microseconds()), client.Traffic{Writes: look.writes}, nil)
		if got.WritesPerSecond < look.want*0.99 || got.WritesPerSecond > look.want*1.01 {
			t.Errorf("after %v: %v writes per second, want %v", look.at, got.WritesPerSecond, look.want)
		}
		o.forget()
	}
	o.forget()
	if len(o.counts) != 0 {
		t.Error("a vanished source was not forgotten")
	}
}

// The first look takes its rates and latencies from the leader, but not those of a source that has fallen silent.
func TestFirstLookUsesRecentIO(t *testing.T) {
	t.Parallel()
	timings := &client.Timings{Counts: map[uint64]uint64{1024: 50}, Total: 50_000}
	recent := &client.Recent{Period: 500_000, Traffic: client.Traffic{Writes: 50}}
	for _, test := range []struct {
		name   string
		recent *client.Recent
		silent uint64
		want   float64
	}{
		{"a busy source", recent, 1000, 100},
		{"a silent source", recent, 3_000_000, 0},
		{"a new leader", nil, 1000, 0},
	} {
		o, now := new(Observer), time.Now()
		a := client.Attachment{Connected: true, Silent: test.silent, Timings: timings, Recent: test.recent, RecentTimings: timings}
		c := &Cluster{Attachments: []Attachment{{Attachment: a}}}

		rate := o.rate("x", now, a.Silent, client.Traffic{Writes: 1000}, a.Recent)
		o.addLatencies(c, now)
		if rate.WritesPerSecond != test.want || (c.Latency != nil) != (test.want > 0) {
			t.Errorf("%s: %v writes per second, want %v; latency %v", test.name, rate.WritesPerSecond, test.want, c.Latency)
		}
		if got := c.NeedsSecondLook(); got != (test.recent == nil) {
			t.Errorf("%s: NeedsSecondLook returned %v", test.name, got)
		}
	}
}
