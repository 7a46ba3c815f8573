// Package awake measures how long peers have been silent. A paused process receives nothing, so
// only time during which this process ran is counted.
package awake

import "time"

// halt is the gap between calls to Stir beyond which this process counts as having been paused.
const halt = time.Second

// Beat is the interval at which a running process must call Process.Stir.
const Beat = halt / 4

// Process tracks when this process last resumed from a pause, and its total run time.
type Process struct {
	Since   time.Time // end of the last pause; silence is counted from here
	running time.Time // last call to Stir
	ran     time.Duration
}

// Stir records that this process is running, and detects a pause since the last call.
func (p *Process) Stir(now time.Time) {
	if since := now.Sub(p.running); since > halt {
		p.Since = now
	} else {
		p.ran += since
	}
	p.running = now
}

// Ran returns the run time since the first call to Stir, excluding pauses.
func (p *Process) Ran(now time.Time) time.Duration {
	p.Stir(now)
	return p.ran
}

// Silent returns the time since a peer's last message arrived at heard, or since this process's
// last pause if that is later.
func (p *Process) Silent(now, heard time.Time) time.Duration {
	p.Stir(now)
	return min(now.Sub(heard), now.Sub(p.Since))
}
