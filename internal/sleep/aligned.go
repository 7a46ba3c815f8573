package sleep

import "time"

// UntilNext returns the time until the wall clock reaches the next multiple of period. That is more than zero and at
// most period, whatever happens to the clock.
//
// Waking an idle process costs more than most periodic tasks do. Tasks that wait for such multiples share one wakeup.
func UntilNext(period time.Duration) time.Duration {
	now := time.Now()
	return now.Truncate(period).Add(period).Sub(now)
}
