package sleep

import "time"

// Backoff is a series of delays that starts at Min and doubles up to Max. It is not safe for
// concurrent use. A copy continues independently of the original.
type Backoff struct {
	Min, Max time.Duration
	last     time.Duration
}

// Next returns the next delay.
func (d *Backoff) Next() time.Duration {
	d.last = min(max(2*d.last, d.Min), d.Max)
	return d.last
}

// Reset restarts the series at Min.
func (d *Backoff) Reset() { d.last = 0 }
