package fleet

import (
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// This file has the rules for chunkservers that are in maintenance or being removed. Package nodes
// decides when they are.

// maintenanceLeft returns the time until the maintenance of a chunkserver ends, or 0.
func (f *Fleet) maintenanceLeft(now time.Time, id chunk.ChunkserverID) time.Duration {
	until := f.metadata(id).Maintenance
	if until == 0 {
		return 0
	}
	return time.Duration(until-min(until, f.Clock(now))) * time.Microsecond
}

// postponed reports whether an out member is awaited because it is down for maintenance. A copyset that
// is below its write minimum waits for no maintenance.
func (o *outlook) postponed(config chunk.Copyset, id chunk.ChunkserverID) bool {
	seen := o.chunkservers[id]
	return seen.maintenance && seen.standing != present && !seen.draining && countInSync(config) >= config.WriteMinimum()
}

// shed removes a member from an idle copyset although no chunkserver can replace it, if an operator has
// accepted that. The write minimum must remain, without the members in maintenance.
func (p *placement) shed(config chunk.Copyset) (next chunk.Copyset, ok bool) {
	for _, m := range config.Members {
		if p.chunkservers[m.Chunkserver].removal != fsm.DegradingRemoval {
			continue
		}
		remaining := 0
		for _, other := range InSync(config) {
			remaining += count(other != m && !p.chunkservers[other.Chunkserver].maintenance)
		}
		if _, replaceable := p.bestCandidate(config, m.Chunkserver); !replaceable && remaining >= config.WriteMinimum() {
			p.release(config, m.Chunkserver)
			return p.leave(config, []chunk.ChunkserverID{m.Chunkserver}), true
		}
	}
	return config, false
}
