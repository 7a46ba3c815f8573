package retention

import (
	"slices"
	"testing"
	"time"
)

var monday = time.Date(2026, 12, 21, 0, 0, 0, 0, time.UTC)

// history is what schedules leave that make one after the other, and keep what a policy says.
// It tells how long before the last one each was made, the newest first.
func history(t *testing.T, policy string, made ...time.Time) (ages []time.Duration) {
	t.Helper()
	p, err := Parse(policy)
	if err != nil {
		t.Fatal(err)
	}
	var kept []time.Time
	for _, at := range made {
		kept = slices.Insert(kept, 0, at)
		keep := p.Keep(kept)
		var left []time.Time
		for i, at := range kept {
			if keep[i] {
				left = append(left, at)
			}
		}
		kept = left
		if kept[0] != at || len(kept) > p.Most() {
			t.Fatalf("%s keeps %v, where %v is the newest", policy, kept, at)
		}
	}
	for _, at := range kept {
		ages = append(ages, made[len(made)-1].Sub(at))
	}
	return ages
}

// every is when a schedule runs, n times, the last time at end.
func every(d time.Duration, n int, end time.Time) (times []time.Time) {
	for i := range n {
		times = append(times, end.Add(-d*time.Duration(n-1-i)))
	}
	return times
}

func TestKeep(t *testing.T) {
	t.Parallel()
	const hour, day = time.Hour, 24 * time.Hour
	noon := monday.Add(12 * hour)
	for _, c := range []struct {
		what, policy string
		made         []time.Time
		want         []time.Duration
	}{
		{"one", "1d", []time.Time{noon}, []time.Duration{0}},
		{"the newest three", "3", every(time.Minute, 10, noon), []time.Duration{0, time.Minute, 2 * time.Minute}},
		// The last of each day was made at 23:00.
		{"hourly for a month", "3h,3d,2w", every(hour, 30*24, noon), []time.Duration{0, hour, 2 * hour, 13 * hour, 37 * hour}},
		{"on a Sunday", "1h,2w", every(hour, 30*24, monday.Add(-hour)), []time.Duration{0, 7 * day}},
		{"minutes", "3min", every(30*time.Second, 10, noon), []time.Duration{0, 30 * time.Second, 90 * time.Second}},
		{"mo means months", "2mo", every(day, 80, monday), []time.Duration{0, 21 * day}},
		{"months and years", "2m,2y", every(day, 800, monday), []time.Duration{0, 21 * day, 355 * day}},
		{"a month without power", "2h,3d", append(every(hour, 72, noon.Add(-30*day)), noon), []time.Duration{0, 30 * day, 30*day + 13*hour}},
	} {
		if got := history(t, c.policy, c.made...); !slices.Equal(got, c.want) {
			t.Errorf("%s: %s keeps %v, want %v", c.what, c.policy, got, c.want)
		}
	}
}

// A leader with a wrong clock costs at most a period or two, and no older or newer snapshots.
func TestWrongClocks(t *testing.T) {
	t.Parallel()
	const hour, day = time.Hour, 24 * time.Hour
	ahead := monday.Add(365 * day)
	made := every(hour, 10*24, monday)
	made = append(made, every(hour, 2, ahead)...)
	if got := history(t, "24h,7d", made...); len(got) != 27 || got[26] != 368*day+hour {
		t.Errorf("after a jump ahead there are %d: %v", len(got), got)
	}
	made = append(made, every(hour, 48, monday.Add(49*hour))...)
	if got := history(t, "24h,7d", made...); got[1] != hour || got[23] != 23*hour || slices.Max(got) != 74*hour {
		t.Errorf("after it is right again: %v", got)
	}
}

func TestParse(t *testing.T) {
	t.Parallel()
	for _, text := range []string{"24h,7d,4w", "10", "1y", "12mo,10000d", "30min,12mo"} {
		if p, err := Parse(text); err != nil || p.String() != text {
			t.Errorf("%q is read as %v, %v", text, p, err)
		}
	}
	if p, err := Parse("24h, 7d"); err != nil || p.String() != "24h,7d" {
		t.Errorf("with a blank it is read as %v, %v", p, err)
	}
	for _, text := range []string{"", ",", "h", "0h", "-1d", "+1d", "1hh", "1i", "1mi", "min", "1s", "1.5h", "24h,", "1 d", "10001h", "99999999999999999999d"} {
		if p, err := Parse(text); err == nil {
			t.Errorf("%q is read as %v", text, p)
		}
	}
}
