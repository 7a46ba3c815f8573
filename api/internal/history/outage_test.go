package history

import (
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/latency"
)

func second(n int) time.Time { return midnight.Add(time.Duration(n) * time.Second) }

// reporting returns a reading in which the volume v reports its longest waits.
func reporting(now time.Time, worst latency.Worst) Reading {
	return Reading{Attachments: map[uint64]AttachmentReading{7: {Volume: "v", Pool: "p", Reported: true, Worst: worst, Received: now}}}
}

// The first sample of a new leader has an outage of two hours.
func TestOutageAtEveryZoom(t *testing.T) {
	t.Parallel()
	s, elected := newStore(t), second(7215)
	hang := []latency.Wait{{Report: 9, Took: 2 * time.Hour, Age: 5 * time.Second}}
	s.Add(elected, new(Sampler).Sample(elected, reporting(elected, latency.Worst{Number: 12, Peaks: hang, Hangs: hang})))
	want := []Outage{{Kind: Hung, From: second(10), To: second(7210)}}

	for _, age := range []time.Duration{time.Minute, day, 5 * day, 20 * day, 300 * day} {
		now := elected.Add(age)
		s.Add(now, newFrame(Step))
		around, inside := Period{second(7000), second(7300), now}, Period{second(3600), second(3660), now}
		for _, subject := range []Subject{Volume("v"), Pool("p"), Cluster} {
			expect(t, "around its end", s.Outages(around, subject), want)
			expect(t, "in its middle", s.Outages(inside, subject), want)
			expect(t, "the longest request", s.Series(around, subject)[0].LatencyMax, 7200e6)
		}
		expect(t, "another volume", s.Outages(around, Volume("w")), nil)
		expect(t, "afterward", len(s.Outages(Period{elected, now, now}, Cluster)), 0)
	}
}

func TestNestedOutageKeepsTheOuterEnd(t *testing.T) {
	t.Parallel()
	outer := Outage{Kind: Hung, From: second(10), To: second(100)}
	nested := Outage{Kind: Hung, From: second(20), To: second(40)}
	expect(t, "the union", union([]Outage{nested, outer}), []Outage{outer})
}

func TestEachPeakCountsOnce(t *testing.T) {
	t.Parallel()
	s := Sampler{Recorded: midnight}
	peaks := []latency.Wait{{Report: 1, Took: 9 * time.Second, Age: 20 * time.Second}, {Report: 19, Took: 5 * time.Second}, {Report: 25, Took: time.Second}}
	first := s.Sample(second(15), reporting(second(15), latency.Worst{Number: 20, Peaks: peaks[:2]}))
	next := s.Sample(second(30), reporting(second(30), latency.Worst{Number: 35, Peaks: peaks}))
	expect(t, "the first sample", first.activity(Volume("v")), client.Activity{LatencyMax: 5e6})
	expect(t, "the next sample", next.activity(Volume("v")).LatencyMax, 1e6)
}

// An outage shows while it lasts, also with a gateway of version 0.7.0.
func TestLastingOutage(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	var sampler Sampler
	for n := 15; n <= 60; n += 15 {
		hanging := AttachmentReading{Pool: "p", Reported: true, Received: second(n), Timings: latency.Timings{Waiting: uint64(n-7) * 1e6}}
		r := Reading{Pools: []client.Pool{{Name: "p", Unavailable: 1}}, Attachments: map[uint64]AttachmentReading{7: hanging}}
		s.Add(second(n), sampler.Sample(second(n), r))
	}
	expect(t, "the pool", s.Outages(last(time.Hour, second(60)), Pool("p")), []Outage{
		{Kind: Hung, From: second(7), To: second(60)},
		{Kind: Unavailable, From: second(15).Add(-time.Millisecond), To: second(60)},
	})
}

func TestManyOutagesStayCovered(t *testing.T) {
	t.Parallel()
	f := newFrame(Step)
	var all []Outage
	for n := range 5 * maxOutages {
		all = append(all, Outage{Kind: OutageKind(n % 2), From: second(20 * n * n), To: second(20*n*n + 11)})
	}
	f.of(Cluster).addOutages(all...)

	kept := encode(interval{0, 1}, f).decode(everything).of(Cluster).outages
	expect(t, "their number", len(kept), maxOutages)
	for _, o := range all {
		i := slices.IndexFunc(kept, func(k Outage) bool { return k.Kind == o.Kind && !k.From.After(o.From) && !k.To.Before(o.To) })
		if i < 0 || kept[i].Repeated != (kept[i].To.Sub(kept[i].From) > 11*time.Second) {
			t.Errorf("%v is missing or mislabeled in %v", o, kept)
		}
	}
}

func TestQuietVolumeKeepsItsOutage(t *testing.T) {
	t.Parallel()
	f := sampleOf(100, MaxVolumes)
	f.of(Volume("quiet")).addOutages(Outage{From: second(0), To: second(11)})
	expect(t, "its outages", len(encode(interval{0, 1}, f).decode(everything).of(Volume("quiet")).outages), 1)
}

func TestLeadership(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	l := NewLeadership(s, midnight)
	observe := func(self bool, seconds ...int) []Outage {
		for _, n := range seconds {
			l.Observe(second(n), self)
		}
		return l.Take()
	}
	expect(t, "a new cluster, and a quick election", observe(true, 20, 30, 35), nil)
	expect(t, "a leader thaws", observe(true, 100), nil)
	expect(t, "it finds its successor", observe(false, 101, 105), nil)
	expect(t, "it was cut off", observe(false, 200, 205), nil)
	expect(t, "it is elected", observe(true, 216, 218), []Outage{{Kind: Leaderless, From: second(205), To: second(216)}})
	expect(t, "it continues", observe(true, 223), nil)

	s.Add(second(210), newFrame(Step))
	flush(t, s)
	l.Save(s)
	l = NewLeadership(reopen(s), second(900))
	expect(t, "the cluster was off", observe(true, 901, 903), []Outage{{Kind: Leaderless, From: second(223), To: second(901)}})
}
