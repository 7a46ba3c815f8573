package latency

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// MinOutage is the wait beyond which a request counts as hung.
const MinOutage = 10 * time.Second

const (
	// repeats is the number of reports that contain each Wait. The leader reads only every 15th, and may fail before
	// it has stored that one. A gateway without a leader sends no reports, so nothing expires during an outage.
	repeats = 60
	// maxHangs bounds Worst.Hangs. Beyond it, the two oldest are joined.
	maxHangs = 32
)

// Worst is a report of an attachment's recent long waits. Unlike [Timings], it is useful without an earlier
// report, so a new leader can record what happened before its election.
type Worst struct {
	Number uint64 // counts the reports, from 1

	// Peaks has the longest request between each two reports, unless a later request took as long. A peak is dated
	// to its first report.
	Peaks []Wait `json:",omitempty"`
	// Hangs has the periods in which requests waited for more than MinOutage, not counting a rate limit.
	Hangs []Wait `json:",omitempty"`
}

// A Wait is a period that has ended. It has no wall time, because the clocks of the machines may differ.
type Wait struct {
	Report uint64 // the Number of the first report that has it
	Took   time.Duration
	Age    time.Duration // from its end to this report
}

// A period is a Wait by the gateway's clock.
type period struct {
	report   uint64
	from, to time.Time
}

// A worstLog collects the waits for Worst.
type worstLog struct {
	longest atomic.Int64 // time.Duration of the longest request since the last report

	mu           sync.Mutex // guards the rest
	reports      uint64
	peaks, hangs []period // oldest first
}

func (l *worstLog) addRequest(took time.Duration) {
	for {
		longest := l.longest.Load()
		if int64(took) <= longest || l.longest.CompareAndSwap(longest, int64(took)) {
			return
		}
	}
}

// addHang records a request that has hung until now, and joins it with the hangs that it overlaps.
func (l *worstLog) addHang(began time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if i := slices.IndexFunc(l.hangs, func(p period) bool { return !p.to.Before(began) }); i >= 0 {
		if l.hangs[i].from.Before(began) {
			began = l.hangs[i].from
		}
		l.hangs = l.hangs[:i]
	}
	l.hangs = append(l.hangs, period{l.reports + 1, began, time.Now()})

	if len(l.hangs) > maxHangs {
		l.hangs[1].from = l.hangs[0].from
		l.hangs = l.hangs[1:]
	}
}

func (l *worstLog) report() Worst {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	l.reports++

	if longest := time.Duration(l.longest.Swap(0)); longest > 0 {
		l.peaks = slices.DeleteFunc(l.peaks, func(p period) bool { return p.to.Sub(p.from) <= longest })
		l.peaks = append(l.peaks, period{l.reports, now.Add(-longest), now})
	}

	expired := func(p period) bool { return p.report+repeats <= l.reports }
	l.peaks = slices.DeleteFunc(l.peaks, expired)
	l.hangs = slices.DeleteFunc(l.hangs, expired)
	return Worst{Number: l.reports, Peaks: waitsOf(l.peaks, now), Hangs: waitsOf(l.hangs, now)}
}

func waitsOf(periods []period, now time.Time) (waits []Wait) {
	for _, p := range periods {
		waits = append(waits, Wait{Report: p.report, Took: p.to.Sub(p.from), Age: now.Sub(p.to)})
	}
	return waits
}
