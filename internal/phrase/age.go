package phrase

import (
	"fmt"
	"time"

	"github.com/dustin/go-humanize/english"
)

// TimeAndAge formats a past time with its age, as in "2027-01-08 09:30 UTC (5 hours ago)". micros counts from the Unix
// epoch, and is 0 if the time is unknown.
func TimeAndAge(micros uint64, now time.Time) string {
	if micros == 0 {
		return "an unknown time"
	}
	then := time.UnixMicro(int64(micros))
	return fmt.Sprintf("%s (%s)", then.UTC().Format("2006-01-02 15:04 UTC"), age(now.Sub(then)))
}

func age(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d <= -time.Minute:
		return "in the future, so a clock is wrong"
	case d < time.Minute:
		return "less than a minute ago"
	case d < 2*time.Hour:
		return english.Plural(int(d/time.Minute), "minute", "") + " ago"
	case d < 2*day:
		return fmt.Sprintf("%d hours ago", d/time.Hour)
	}
	return fmt.Sprintf("%d days ago", d/day)
}
