package latency

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func (m *Meter) serve(delay, took time.Duration) {
	r := m.Begin(delay)
	time.Sleep(took)
	m.End(r)
}

func TestWorst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const s = time.Second
		var m Meter
		expect := func(when string, peaks, hangs []Wait) {
			t.Helper()
			if got := m.Worst(); !slices.Equal(got.Peaks, peaks) || !slices.Equal(got.Hangs, hangs) {
				t.Errorf("%s: got %v, want the peaks %v and the hangs %v", when, got, peaks, hangs)
			}
		}

		m.serve(0, 3*s)
		m.serve(0, s)
		expect("two requests", []Wait{{1, 3 * s, 0}}, nil)
		m.serve(0, 2*s)
		expect("a shorter one", []Wait{{1, 3 * s, 2 * s}, {2, 2 * s, 0}}, nil)
		m.serve(20*s, s)
		expect("a wait for a rate limit does not count as an outage", []Wait{{3, 21 * s, 0}}, nil)

		go m.serve(0, 30*s)
		time.Sleep(5 * s)
		m.serve(0, 40*s)
		time.Sleep(time.Hour)
		expect("two requests hung, long before the report", []Wait{{4, 40 * s, 0}}, []Wait{{4, 45 * s, time.Hour}})

		for range repeats - 1 {
			m.Worst()
		}
		expect("after the repeats", nil, nil)
	})
}

func TestHangsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m Meter
		began := time.Now()
		for range 2 * maxHangs {
			m.serve(0, time.Minute)
			time.Sleep(time.Minute)
		}

		hangs := m.Worst().Hangs
		if len(hangs) != maxHangs || hangs[0].Age+hangs[0].Took != time.Since(began) {
			t.Errorf("the hangs are %v", hangs)
		}
	})
}
