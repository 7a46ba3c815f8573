package api

import (
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

func TestDailyGrowth(t *testing.T) {
	t.Parallel()
	const start = 20000
	weekly := func(day int) int { return 50 * (day % 7) }
	for name, c := range map[string]struct {
		use  func(day int) int
		want float64 // from day 17 on
	}{
		"steady":                  {func(day int) int { return 10 * day }, 10},
		"snapshots":               {weekly, 0},
		"steady beside snapshots": {func(day int) int { return 10*day + weekly(day) }, 10},
		"an import":               {func(day int) int { return 9000 * min(1, day/30) }, 0},
		"an import of three days": {func(day int) int { return 3000 * min(3, max(0, day-30)) }, 0},
		"shrinking":               {func(day int) int { return 9000 - 10*day }, 0},
	} {
		var samples []fsm.UseSample
		for day := range 90 {
			samples = append(samples, fsm.UseSample{Day: uint64(start + day), Bytes: uint64(c.use(day))})
			if got := dailyGrowth(samples, uint64(start+day)); got != c.want && (day >= 16 || got != 0) {
				t.Errorf("%s: %v bytes per day on day %d, want %v", name, got, day, c.want)
			}
		}
	}
}

func TestForecast(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	const today = 20000
	w.must(t, fsm.RecordUse{Day: today + 45, Bytes: map[string]uint64{fsm.DefaultPool: 1 << 40}}) // by a clock that was ahead
	for day := range uint64(100) {
		w.must(t, fsm.RecordUse{Day: today - 99 + day, Bytes: map[string]uint64{fsm.DefaultPool: 10 * day}})
	}
	pools := []client.Pool{{Name: fsm.DefaultPool, Replicas: 3, Free: 120}, {Name: "idle", Replicas: 1, Free: 360}}
	err := w.fsm.View(func(s *fsm.State) error {
		if n := len(s.UseHistory(fsm.DefaultPool)); n != 90 {
			t.Errorf("%d samples", n)
		}
		forecast(s, pools, today*secondsPerDay*second)
		return nil
	})
	if err != nil || pools[0].FullInDays != 12 || pools[1].FullInDays != 0 {
		t.Errorf("got %+v, %v", pools, err)
	}
}
