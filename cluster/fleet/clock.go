package fleet

import (
	"time"

	"github.com/localsnap/localsnap/fsm"
)

// The metadata clock is advanced every tickPeriod, and at least ticks times per ReplaceAfter. A
// leader failover loses only the time since the last tick.
const (
	tickPeriod = 10 * time.Second
	ticks      = 60
)

// clock is a leader's reading of the metadata clock (see fsm.Tick): a base value, plus the time
// that this process has run since.
type clock struct {
	shown uint64        // microseconds; 0 if the metadata has no clock yet
	ran   time.Duration // this process's run time when shown was read
}

// Clock returns the metadata clock in microseconds, or 0 if the metadata has none yet.
func (f *Fleet) Clock(now time.Time) uint64 {
	if f.clock.shown == 0 {
		return 0
	}
	return f.clock.shown + uint64((f.Ran(now) - f.clock.ran).Microseconds())
}

// Tick returns the command that persists the clock and the set of down chunkservers for future
// leaders, and whether it is due.
func (f *Fleet) Tick(now time.Time) (next fsm.Tick, due bool) {
	if next.Clock = f.Clock(now); next.Clock == 0 {
		return next, false
	}
	due = next.Clock >= f.kept+uint64(min(tickPeriod, f.cfg.ReplaceAfter/ticks).Microseconds())
	for i := range f.known {
		id, before := f.known[i].ID, f.known[i].Away != 0
		standing := f.standing(now, id)
		away := standing == failed || standing == absent && before // an absent one keeps its previous status
		if away {
			next.Away = append(next.Away, id)
		}
		due = due || away != before
	}
	return next, due
}
