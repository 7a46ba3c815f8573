package fsm

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// The state has its own clock, the cluster clock. The leader advances it by the elapsed time that
// it measures, so it ignores jumps of the wall clock and stops while the cluster is down. It times
// the absence of chunkservers, retention in the recycle bin, the interval between sweeps, and
// holds.
//
// Formats before 3 have no cluster clock and use the leader's wall clock instead. The proposer
// cannot know the format under which a command will be applied, so a command carries both times and
// [State.Time] picks one.

// Tick advances the cluster clock, which never goes back, and records which chunkservers are down.
type Tick struct {
	Clock uint64 // microseconds
	Away  []chunk.ChunkserverID

	Time  uint64 `json:",omitempty" since:"9,drop"` // the leader's wall clock, in microseconds since the epoch
	First bool   `json:",omitempty" since:"9,drop"` // it is the first Tick of a term
	Fresh bool   `json:",omitempty" since:"9,drop"` // the leader has heard from no other since its process started
}

// longOutage is the time without a leader, in microseconds, from which the webhook hears of it. It exceeds
// the interval between ticks.
const longOutage = 2 * 60 * 1_000_000

// recordOutage records an event if the wall clock has run ahead of the cluster clock between two terms.
func (c Tick) recordOutage(s *State) {
	last := s.meta(metaTicked)
	ticked := c.Clock - min(c.Clock, s.Clock())
	if !c.First || last == 0 || c.Time <= last+ticked {
		return
	}
	e := Event{Key: "outage", Severity: Note, What: "the whole cluster was off, or had no leader", Time: c.Time}
	if c.Time-last-ticked >= longOutage {
		e.Severity = Warning
	} else if !c.Fresh {
		return
	}
	format := func(micros uint64) string { return time.UnixMicro(int64(micros)).UTC().Format("Jan 2 15:04 UTC") }
	e.Why = fmt.Sprintf("That lasted from about %s to %s.", format(last), format(c.Time-ticked))
	e.Topic = s.topic("outage")
	s.recordEvents("", e)
}

// Clock returns the cluster clock as of the last Tick, in microseconds, or 0 before format 3.
func (s *State) Clock() uint64 { return s.meta(metaClock) }

// LastTick returns the wall clock of the last Tick, in microseconds since the epoch, or 0 if that is unknown.
func (s *State) LastTick() uint64 { return s.meta(metaTicked) }

// TickDeadline returns the earliest cluster clock at which a Tick ends a hold or a draft, or expires a snapshot or a clone.
// If there is none, the result is math.MaxUint64.
func (s *State) TickDeadline() uint64 {
	deadline := uint64(math.MaxUint64)
	for _, timers := range []index{byHold, byEnd, byExpiry, byDraft} {
		s.scan(timers, "", "", func(key, _ []byte) bool {
			deadline = min(deadline, fromNumber(key))
			return false
		})
	}
	return deadline
}

// Time returns the reading, wall or clock, that is comparable with the times stored in the state.
func (s *State) Time(wall, clock uint64) uint64 {
	if s.Format() < 3 {
		return wall
	}
	return clock
}

// startClock initializes the cluster clock. All timers restart, because the wall clocks that they
// were based on may have been wrong.
func (s *State) startClock() {
	const start = 1 // 0 means that there is no clock
	s.setMeta(metaClock, start)
	s.setMeta(metaSwept, start)
	for _, v := range all[Volume](s) {
		if v.Trash != nil {
			v.Trash.Time = start
			put(s, v)
		}
	}
}

func (c Tick) apply(s *State) (any, error) {
	if c.Time != 0 {
		c.recordOutage(s)
		s.setMeta(metaTicked, c.Time)
	}
	s.compare = c.Clock/comparePeriod > s.Clock()/comparePeriod
	s.setMeta(metaClock, max(s.Clock(), c.Clock))
	var changed []Chunkserver
	for cs := range recordsFrom[Chunkserver](s, nil) {
		if away := slices.Contains(c.Away, cs.ID); away != (cs.Away != 0) {
			changed = append(changed, cs)
		}
	}
	for _, cs := range changed {
		if cs.Away == 0 {
			cs.Away = s.Clock()
		} else {
			cs.Away = 0
		}
		put(s, cs)
	}
	if s.Unaccepted() {
		return nil, nil
	}

	s.endHolds()
	s.endUndo()
	s.endDrafts()
	s.expireClones(c.Time)
	s.finishDeletes()
	s.tryStep("mark", "the lingering volumes", s.markLingering)
	s.tryStep("expire", "the receipts", s.expireReceipts)
	return nil, nil
}
