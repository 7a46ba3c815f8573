package phrase

import (
	"testing"
	"time"
)

func TestTimeAndAge(t *testing.T) {
	then := time.Date(2027, 1, 8, 9, 30, 0, 0, time.UTC)
	for elapsed, age := range map[time.Duration]string{
		-time.Hour:       "in the future, so a clock is wrong",
		-time.Second:     "less than a minute ago",
		time.Minute:      "1 minute ago",
		90 * time.Minute: "90 minutes ago",
		47 * time.Hour:   "47 hours ago",
		100 * time.Hour:  "4 days ago",
	} {
		got, want := TimeAndAge(uint64(then.UnixMicro()), then.Add(elapsed)), "2027-01-08 09:30 UTC ("+age+")"
		if got != want {
			t.Errorf("after %v: got %q, want %q", elapsed, got, want)
		}
	}
	if got := TimeAndAge(0, then); got != "an unknown time" {
		t.Errorf("an unknown time is %q", got)
	}
}
