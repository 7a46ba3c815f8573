package fairshare

import (
	"context"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire"
)

// The tests in this file check single rules. The model drives show only their sum, in which one can make up for another.

const mib = 1 << 20

func TestAdapt(t *testing.T) {
	t.Parallel()
	const smallest = minRequests * (16<<10 + 4096)
	for _, tt := range []struct {
		name   string
		before float64
		wanted float64 // by the volume itself
		rival  wire.Rival
		want   float64
	}{
		{"a late rival sets a limit", 0, 8 * mib, wire.Rival{Wanted: 1, Slowdown: 2}, 3*mib + addition},
		{"a late rival lowers it", 2 * mib, 8 * mib, wire.Rival{Wanted: 1, Slowdown: 2}, 1.5*mib + addition},
		{"not below the rival's depth", 2 * mib, 8 * mib, wire.Rival{Wanted: 1.9 * mib, Slowdown: 2}, 1.9 * mib},
		{"not below a few requests", 1, 8 * mib, wire.Rival{Wanted: 1, Slowdown: 2}, smallest},
		{"it stays beside a late rival, even above the demand", 2 * mib, mib, wire.Rival{Wanted: 1, Slowdown: 2}, 1.5*mib + addition},
		{"a punctual rival sets none", 0, 8 * mib, wire.Rival{Wanted: 1, Slowdown: 1}, 0},
		{"limits converge beside a punctual rival", 2 * mib, 8 * mib, wire.Rival{Wanted: 1, Slowdown: 1}, 2*mib + addition},
		{"slack raises it cautiously", 2 * mib, 8 * mib, wire.Rival{Wanted: 1, Slowdown: 0.5}, 2*mib*(1+caution) + addition},
		{"it grows fast without a rival", 2 * mib, 8 * mib, wire.Rival{}, 3*mib + addition},
		{"it ends once it exceeds the demand", 6 * mib, 8 * mib, wire.Rival{}, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := NewWindow()
			w.limit = tt.before
			w.Adapt(wire.Demand{Wanted: tt.wanted, InFlight: 4 * mib, Latency: period}, tt.rival)
			if math.Abs(w.limit-tt.want) > 1 {
				t.Errorf("%s: the limit is %.0f, want %.0f", tt.name, w.limit, tt.want)
			}
		})
	}
}

// A canceled request must neither take a place in flight later, nor give up one that it never had.
func TestCancelAtEachPlaceInTheQueue(t *testing.T) {
	t.Parallel()
	for canceled := range 3 {
		synctest.Test(t, func(t *testing.T) {
			w := NewWindow()
			w.TryBegin(mib)
			w.TryBegin(mib)
			w.limit = mib
			var cancels [3]context.CancelFunc
			for i := range cancels {
				var ctx context.Context
				ctx, cancels[i] = context.WithCancel(t.Context())
				go func() {
					if w.Begin(ctx, 4096) == nil {
						w.End(4096)
					}
				}()
				synctest.Wait()
			}
			cancels[canceled]()
			synctest.Wait()
			if w.inFlight != (load{2, 2 * mib}) || w.waiting != (load{2, 2 * 4096}) || len(w.queue) != 2 {
				t.Errorf("after request %d was canceled, %v are in flight and %v wait", canceled, w.inFlight, w.waiting)
			}
			w.End(mib)
			w.End(mib)
			synctest.Wait()
			if w.inFlight != (load{}) || w.waiting != (load{}) {
				t.Errorf("at the end, %v are in flight and %v wait", w.inFlight, w.waiting)
			}
		})
	}
}

// A small request that would fit must not starve a large one that waits.
func TestNoRequestOvertakesTheQueue(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := NewWindow()
		w.limit = mib
		w.TryBegin(4096)
		if w.enqueue(2*mib) == nil || w.TryBegin(4096) {
			t.Error("a request was admitted")
		}
	})
}

func TestOneReportPerPeriodAndReply(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := NewWindow()
		expect := func(latency time.Duration, want bool) {
			t.Helper()
			w.TryBegin(4096)
			time.Sleep(latency)
			if _, due := w.End(4096); due != want {
				t.Fatalf("a report is due: %t, want %t", due, want)
			}
		}
		expect(period/2, false)
		expect(period/2, true)
		expect(period, false) // the reply is missing
		w.Adapt(wire.Demand{}, wire.Rival{})
		expect(period/2, true)
		w.Adapt(wire.Demand{}, wire.Rival{})
		time.Sleep(period)
		expect(minTarget/reportShare, false) // it is fast
	})
}

func TestStricter(t *testing.T) {
	t.Parallel()
	d := wire.Demand{InFlight: 100}
	none := wire.Rival{Target: maxTarget}
	mild := wire.Rival{Wanted: 10, Slowdown: 2}     // leaves 50
	severe := wire.Rival{Wanted: 10, Slowdown: 4}   // leaves 25
	deep := wire.Rival{Wanted: 80, Slowdown: 100}   // leaves its own depth
	slack := wire.Rival{Wanted: 10, Slowdown: 0.25} // leaves 400
	for _, tt := range []struct{ a, b, want wire.Rival }{
		{mild, severe, severe},
		{mild, deep, mild},
		{none, slack, wire.Rival{Wanted: 10, Slowdown: 0.25, Target: maxTarget}},
	} {
		if got, swapped := Stricter(d, tt.a, tt.b), Stricter(d, tt.b, tt.a); got != tt.want || swapped != tt.want {
			t.Errorf("%+v and %+v give %+v and %+v, want %+v", tt.a, tt.b, got, swapped, tt.want)
		}
	}
	if got := Stricter(wire.Demand{}, wire.Rival{}, mild); got != mild { // 0/0 compares with nothing
		t.Errorf("a volume without work in flight has the rival %+v", got)
	}
}

func TestBoardChoosesTheRival(t *testing.T) {
	t.Parallel()
	first := wire.Demand{Client: 1, Wanted: mib, Latency: period, Slowdown: 4}
	milder := wire.Demand{Client: 2, Wanted: mib, Slowdown: 2}
	deeper := wire.Demand{Client: 3, Wanted: 8 * mib, InFlight: 8 * mib}
	for _, tt := range []struct {
		name     string
		after    time.Duration
		reports  []wire.Demand // that follow the first one
		slowdown float64       // of the last one's rival
	}{
		{"a deeper volume yields", 0, []wire.Demand{deeper}, 4},
		{"an equally deep one does not", 0, []wire.Demand{milder}, 0},
		{"a volume is not its own rival", 0, []wire.Demand{{Client: 1, Wanted: 8 * mib, InFlight: 8 * mib}}, 0},
		{"the worst report of a size stays", 2 * period, []wire.Demand{milder, deeper}, 4},
		{"until it is old", 2*period + 1, []wire.Demand{milder, deeper}, 2},
		{"a slow volume's report lasts longer", 5 * period, []wire.Demand{deeper}, 4},
		{"and then expires", 5*period + 1, []wire.Demand{deeper}, 0},
	} {
		var b Board
		now := time.Unix(1e9, 0)
		rival := b.Exchange(now, first)
		for _, d := range tt.reports {
			rival = b.Exchange(now.Add(tt.after), d)
		}
		if rival.Slowdown != tt.slowdown {
			t.Errorf("%s: the rival is %+v, want a slowdown of %v", tt.name, rival, tt.slowdown)
		}
	}
}
