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
		got := o.rate("x", began.Add(look.at), uint64(look.silent.Microseconds()), client.Traffic{Writes: look.writes})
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
