package fleet

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// In-sync replicas report how far they are durable, and the leader records that in the metadata. A
// replica is behind if a new process finds less than that in its directory, which must then be an
// older copy. The leader never names that process as in sync, so it serves nothing.

const (
	// RecordPeriod is the interval at which reported positions are committed.
	RecordPeriod = time.Second

	// maxRecorded bounds the positions in one command.
	maxRecorded = 1024
)

// positions has the latest durable position that each replica has reported to any leader.
type positions struct {
	latest   map[chunk.CopysetID][]fsm.ReplicaPosition
	pending  map[copyID]pendingPosition // reported, but not committed yet
	reports  uint64                     // numbers them
	recorded time.Time                  // when Record last returned a command
}

type pendingPosition struct {
	fsm.ReplicaPosition
	since uint64 // number of the replica's first report that is not committed
}

// of returns the position of a replica, or the zero Position if it has reported none.
func (p *positions) of(c copyID) chunk.Position {
	for _, known := range p.latest[c.copyset] {
		if known.Chunkserver == c.id {
			return known.End
		}
	}
	return chunk.Position{}
}

// raise stores a position that is later than the known one.
func (p *positions) raise(to fsm.ReplicaPosition) {
	others := slices.DeleteFunc(p.latest[to.Copyset], func(o fsm.ReplicaPosition) bool { return o.Chunkserver == to.Chunkserver })
	set(&p.latest, to.Copyset, append(others, to))
}

// learn reads the positions of the copysets whose configuration differs from that in before.
func (p *positions) learn(state *fsm.State, before, copysets []chunk.Copyset) {
	for _, config := range copysets {
		if int(config.ID) >= len(before) || before[config.ID].Epoch != config.Epoch {
			set(&p.latest, config.ID, slices.Clone(state.Positions(config.ID)))
		}
	}
	for c, report := range p.pending {
		if int(c.copyset) < len(copysets) && report.Applies(copysets[c.copyset]) {
			p.raise(report.ReplicaPosition)
		} else {
			delete(p.pending, c)
		}
	}
}

// handlePositions handles the positions in a heartbeat.
func (f *Fleet) handlePositions(s *Session, reported []wire.Position) {
	p := &f.positions
	for _, r := range reported {
		s.ends[r.Copyset] = s.ends[r.Copyset].Later(r.End)
		c, report := copyID{r.Copyset, s.Chunkserver.ID}, fsm.ReplicaPosition{Copyset: r.Copyset, Chunkserver: s.Chunkserver.ID, Epoch: r.Epoch, End: r.End}
		if int(r.Copyset) >= len(f.copysets) || !report.Applies(f.copysets[r.Copyset]) || p.of(c).Later(r.End) == p.of(c) {
			continue
		}
		p.reports++
		p.raise(report)
		set(&p.pending, c, pendingPosition{report, cmp.Or(p.pending[c].since, p.reports)})
	}
}

// Record returns the command that commits reported positions for future leaders, and whether it is
// due. Those that have waited longest come first. The caller must call Recorded if it succeeds.
func (f *Fleet) Record(now time.Time) (c fsm.RecordPositions, due bool) {
	p := &f.positions
	if len(p.pending) == 0 || now.Sub(p.recorded) < RecordPeriod*9/10 { // the caller's ticks may be early
		return c, false
	}
	p.recorded = now
	reports := slices.SortedFunc(maps.Values(p.pending), func(a, b pendingPosition) int { return cmp.Compare(a.since, b.since) })
	for _, report := range reports[:min(len(reports), maxRecorded)] {
		c.Positions = append(c.Positions, report.ReplicaPosition)
	}
	return c, true
}

// Recorded records that a command returned by Record is committed.
func (f *Fleet) Recorded(c fsm.RecordPositions) {
	p := &f.positions
	for _, done := range c.Positions {
		id := copyID{done.Copyset, done.Chunkserver}
		if report := p.pending[id]; report.since == 0 || report.ReplicaPosition == done {
			delete(p.pending, id)
		} else { // the replica has reported again, and goes to the end of the queue
			p.reports++
			p.pending[id] = pendingPosition{report.ReplicaPosition, p.reports}
		}
	}
}

// endsOf returns where the histories of a registering chunkserver end.
func endsOf(said wire.Register) map[chunk.CopysetID]chunk.Position {
	ends := make(map[chunk.CopysetID]chunk.Position)
	for _, c := range said.Recorded() {
		ends[c.ID] = c.End
	}
	return ends
}

// behind reports whether an in-sync or current member may lack acknowledged writes. Either a primary has
// reported it as a suspect, or its new process has a gap or less than was recorded. A process that has lost writes of
// another copyset may lack some that were too recent to be recorded, so any other member is the better choice.
func (f *Fleet) behind(config chunk.Copyset, m chunk.Member) bool {
	if f.suspected(config, m) {
		return true
	}
	if !f.restarted(m) {
		return false
	}
	if f.sessions[m.Chunkserver].hasGap(config.ID) {
		return true
	}
	return f.lacksRecorded(config.ID, m.Chunkserver) || f.hasLostWrites(m.Chunkserver) && f.hasTrusted(config)
}

// suspected reports whether an in-sync or current member was reported as a suspect, and has not been resynced since.
func (f *Fleet) suspected(config chunk.Copyset, m chunk.Member) bool {
	epoch, found := f.suspects[copyID{config.ID, m.Chunkserver}]
	return found && epoch >= config.Epoch && isComplete(m)
}

// restarted reports whether an in-sync or current member is connected with another process than it is listed with.
func (f *Fleet) restarted(m chunk.Member) bool {
	s := f.sessions[m.Chunkserver]
	return isComplete(m) && s != nil && s.Chunkserver.Incarnation != m.Incarnation
}

// lacksRecorded reports whether a connected chunkserver has less of a copyset than it once reported.
func (f *Fleet) lacksRecorded(copyset chunk.CopysetID, id chunk.ChunkserverID) bool {
	return f.sessions[id].ends[copyset].Behind(f.positions.of(copyID{copyset, id}))
}

// hasLostWrites reports whether the connected process of a chunkserver was found to lack recorded writes in any copyset.
func (f *Fleet) hasLostWrites(id chunk.ChunkserverID) bool {
	s := f.sessions[id]
	process, found := f.lostWrites[id]
	return found && s != nil && s.Chunkserver.Incarnation == process
}

// hasTrusted reports whether a copyset has an in-sync or current member that is not known to have lost writes.
func (f *Fleet) hasTrusted(config chunk.Copyset) bool {
	return slices.ContainsFunc(config.Members, func(m chunk.Member) bool {
		return isComplete(m) && !f.hasLostWrites(m.Chunkserver)
	})
}

// findLostWrites records the processes that have less than their chunkserver once reported. A gap does not count,
// because a store knows all replicas that its cause has affected.
func (f *Fleet) findLostWrites() {
	for _, config := range f.copysets {
		for _, m := range config.Members {
			if f.restarted(m) && !f.sessions[m.Chunkserver].hasGap(config.ID) && f.lacksRecorded(config.ID, m.Chunkserver) {
				set(&f.lostWrites, m.Chunkserver, f.sessions[m.Chunkserver].Chunkserver.Incarnation)
			}
		}
	}
}

// allBehind returns the replicas that are behind. The caller must not modify the map.
func (f *Fleet) allBehind() (behind map[copyID]bool) {
	for _, config := range f.copysets {
		for _, m := range config.Members {
			if f.behind(config, m) {
				set(&behind, copyID{config.ID, m.Chunkserver}, true)
			}
		}
	}
	return behind
}

// carrySuspects records the suspects of the next configurations. A suspect that stays in sync remains one,
// although the next primary may never report it. A replica that is taken out for being behind becomes one,
// because its disk may have lost writes and its data may still be needed.
func (f *Fleet) carrySuspects(next []chunk.Copyset) {
	for _, config := range next {
		before := f.copysets[config.ID]
		for _, m := range before.Members {
			after := config.Member(m.Chunkserver)
			c := copyID{config.ID, m.Chunkserver}
			switch {
			case after == nil || !f.last.behind[c]:
			case f.suspected(before, m):
				f.suspects[c] = config.Epoch
			case after.State == chunk.Out:
				f.suspects[c] = config.Epoch
				f.everSuspect[m.Chunkserver] = f.everSuspect[m.Chunkserver] || !f.last.chunkservers[m.Chunkserver].hasGaps
			}
		}
	}
}
