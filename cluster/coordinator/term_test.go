package coordinator

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestWakeupsAreMergedButNotLost(t *testing.T) {
	virtual(t, func(t *testing.T) {
		leading := &term{ctx: t.Context(), wakeWanted: make(chan struct{}, 1)}
		var passes atomic.Int32
		go leading.perform(duty{harmless: true, period: time.Hour, wakeup: leading.onChange(), pass: func(context.Context) error { passes.Add(1); return nil }})
		go leading.paceWakeups()
		expect := func(when string, want int32) {
			synctest.Wait()
			if got := passes.Swap(0); got != want {
				t.Errorf("%s: %d passes, want %d", when, got, want)
			}
		}
		expect("at the start", 1)

		leading.wakeSoon()
		expect("on a quiet leader", 1)
		for range 10 {
			leading.wakeSoon()
			expect("within the period", 0)
		}
		time.Sleep(wakePeriod)
		expect("after the period", 1)
	})
}
