// Package backoff computes exponentially growing delays between retries.
package backoff

import "time"

// Delays is a series of delays that starts at Min and doubles up to Max. It is not safe for
// concurrent use. A copy continues independently of the original.
type Delays struct {
	Min, Max time.Duration
	last     time.Duration
}

// Next returns the next delay.
func (d *Delays) Next() time.Duration {
	d.last = min(max(2*d.last, d.Min), d.Max)
	return d.last
}

// Reset restarts the series at Min.
func (d *Delays) Reset() { d.last = 0 }
