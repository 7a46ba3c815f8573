package fleet

import (
	"time"

	"github.com/localsnap/localsnap/fsm"
)

// The metadata clock is advanced every tickPeriod, and at least ticks times per ReplaceAfter. Each
// tick makes all servers flush their disks, so an idle cluster ticks only every idleTickPeriod. The next
// leader adds the time for which it followed this one after the last command. A failover therefore loses
// at most tickPeriod, unless the next leader has itself restarted since the last tick.
const (
	tickPeriod     = 10 * time.Second
	idleTickPeriod = time.Minute
	ticks          = 60
)

// clock is a leader's reading of the metadata clock (see fsm.Tick): a base value, plus the time
// that this process has run since.
type clock struct {
	shown uint64        // microseconds; 0 if the metadata has no clock yet
	ran   time.Duration // this process's run time when shown was read
}

// activity tells whether the metadata changes between ticks. A tick must soon follow any other command,
// because a server records that an entry is committed only with the next one. It needs that record to
// notice that the other servers were rolled back.
type activity struct {
	applied  uint64 // index of the last command
	earlier  uint64 // applied as of the previous call of Tick; the followers know by now that it is committed
	idleAt   uint64 // the value of applied if the last tick is the only command since then
	deadline uint64 // see fsm.State.TickDeadline
	behind   bool   // see fsm.State.HasUntriedClones
}

// learnClock reads the metadata clock, and the facts that decide when the next tick is due.
func (f *Fleet) learnClock(now time.Time, state *fsm.State) {
	f.kept = state.Clock()
	if f.Clock(now) < f.kept {
		unrecorded := min(f.cfg.Unrecorded, idleTickPeriod)
		f.clock = clock{shown: f.kept + uint64(unrecorded.Microseconds()), ran: f.Ran(now)}
	}
	f.cfg.Unrecorded = 0 // it applies only to the first reading
	f.activity.applied, f.activity.deadline = state.Last().Index, state.TickDeadline()
	f.activity.behind = state.HasUntriedClones()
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
	for i := range f.known {
		id, before := f.known[i].ID, f.known[i].Away != 0
		standing := f.standing(now, id)
		down := standing >= failed || standing == absent && before // an absent one keeps its previous status
		if down {
			next.Away = append(next.Away, id)
		}
		due = due || down != before
	}
	a, period := &f.activity, min(tickPeriod, f.cfg.ReplaceAfter/ticks)
	if a.applied == a.idleAt && len(next.Away) == 0 && next.Clock < a.deadline {
		period = idleTickPeriod
	}
	due = due || a.behind || next.Clock >= f.kept+uint64(period.Microseconds())
	if due {
		a.idleAt = a.earlier + 1
	}
	a.earlier = a.applied
	return next, due
}
