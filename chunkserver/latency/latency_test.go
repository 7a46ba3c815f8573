package latency

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestMeter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m Meter
		var last Timings
		complete := func(n int, took time.Duration) {
			for range n {
				r := m.Begin(0)
				time.Sleep(took)
				m.End(r)
			}
		}
		expect := func(when string, want Summary) {
			t.Helper()
			now := m.Read()
			got, known := now.Since(last).Summary()
			if got != want || known != (want != Summary{}) {
				t.Errorf("%s: got %v and %t, want %v", when, got, known, want)
			}
			last = now
		}
		const ms = time.Millisecond
		expect("idle", Summary{})
		complete(99, ms)
		complete(1, 101*ms)
		expect("one outlier", Summary{Mean: 2 * ms, P99: 1024 * time.Microsecond})
		complete(98, ms)
		complete(2, 51*ms)
		expect("two outliers", Summary{Mean: 2 * ms, P99: 65536 * time.Microsecond})

		hung := m.Begin(0)
		expect("a new request", Summary{})
		time.Sleep(time.Second)
		expect("it hangs", Summary{Mean: time.Second, P99: time.Second})
		complete(999, ms)
		expect("others complete meanwhile", Summary{Mean: 2998 * time.Microsecond, P99: 1999 * ms})
		time.Sleep(time.Hour - 1999*ms)
		m.End(hung)
		expect("it completes beyond the last bucket", Summary{Mean: time.Hour, P99: micros(bounds[len(bounds)-1])})
		expect("idle again", Summary{})
	})
}

func TestText(t *testing.T) {
	for microseconds, want := range map[uint64]string{1: "0.001 ms", 420: "0.42 ms", 1234: "1.2 ms", 98_304: "98 ms", 17e6: "17 s"} {
		if got := Text(microseconds); got != want {
			t.Errorf("%d microseconds are %q, want %q", microseconds, got, want)
		}
	}
}

func TestAdd(t *testing.T) {
	var sum Timings
	sum.Add(Timings{Counts: map[uint64]uint64{64: 3}, Total: 150, Waiting: 7})
	sum.Add(Timings{Counts: map[uint64]uint64{64: 1, 128: 1}, Total: 150})
	if sum.Count() != 5 || sum.Total != 300 || sum.Waiting != 7 {
		t.Errorf("the sum is %+v", sum)
	}
}

func TestRequestsAllocateNothing(t *testing.T) {
	var m Meter
	if n := testing.AllocsPerRun(100, func() { m.End(m.Begin(0)) }); n != 0 {
		t.Errorf("%v allocations", n)
	}
}
