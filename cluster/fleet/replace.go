package fleet

import (
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// This file has the rules for replacing out members. The cluster does not lower the number of machines
// among a copyset's members by itself, except that a lack of space may cost it the third.

// releaseTime is how long a chunkserver takes to report the space of a replica that it has dropped.
const releaseTime = 5 * time.Second

// replaceOut adds a member to an idle copyset in place of the out members that cannot return, or keep lagging.
func (p *placement) replaceOut(config chunk.Copyset) (next chunk.Copyset, ok bool) {
	var gone, laggards []chunk.ChunkserverID
	for _, m := range config.Members {
		if m.State == chunk.Out && p.needsReplacement(config, m.Chunkserver) {
			gone = append(gone, m.Chunkserver)
		} else if p.laggards[copyID{config.ID, m.Chunkserver}] {
			laggards = append(laggards, m.Chunkserver)
		}
	}

	candidates := p.candidates
	if hasVacancy := len(config.Members)-len(gone) < p.wanted(config); !hasVacancy {
		gone, candidates = append(gone, laggards...), p.reliableCandidates
	}
	if len(config.Members)-len(gone) >= p.wanted(config) {
		return next, false // the others are expected to return
	}

	newcomer, ok := p.bestAmong(candidates(config), config, gone)
	if !ok || p.disk(newcomer).busy() || p.awaitsMachine(config, newcomer) {
		return next, false
	}
	if countInSync(config) < redundant {
		gone = nil // one of them is the fallback if the only in-sync replica fails
	}
	staying := append(without(config.Members, gone), chunk.Member{Chunkserver: newcomer})
	return p.join(config, newcomer, p.dispensable(config, staying, gone)...), true
}

// needsReplacement reports whether an out member will not return, or should not.
func (p *placement) needsReplacement(config chunk.Copyset, id chunk.ChunkserverID) bool {
	switch seen := p.chunkservers[id]; {
	case p.postponed(config, id):
		return false
	case countInSync(config) == 1 && p.partition(config.Primary, id) == severed:
		return true // writes would stay on one disk for as long as the partition lasts
	case seen.standing == away, seen.draining, p.mayChangeClass(config, id):
		return true
	}
	return p.lacksSpace(config, id) && p.hasSpaceFor(config, id)
}

// lacksSpace reports whether a member's chunkserver has no space for its replica.
func (o *outlook) lacksSpace(config chunk.Copyset, id chunk.ChunkserverID) bool {
	seen := o.chunkservers[id]
	return seen.space == marginal || o.room(config, id, &seen) >= cramped
}

// hasSpaceFor reports whether another chunkserver should take a replica that does not fit on member id.
// Unless that member is full, the other must have ample space, or the replica might be passed on again.
func (p *placement) hasSpaceFor(config chunk.Copyset, id chunk.ChunkserverID) bool {
	to, ok := p.bestCandidate(config, id)
	if !ok || p.refuses(to, config.ID) || p.chunkservers[to].space != ample && p.chunkservers[id].space < marginal {
		return false
	}
	return !p.mustRation(config, id, to)
}

// mustRation reports whether a replica that does not fit on from must wait before it moves to a machine
// that already has a replica of the copyset. Such moves run one at a time, and the next one starts only if
// from is still short of space. So no more copysets lose a machine than necessary.
func (p *placement) mustRation(config chunk.Copyset, from, to chunk.ChunkserverID) bool {
	after := p.machines(append(slices.Clone(config.Members), chunk.Member{Chunkserver: to}), from)
	return after < p.machines(config.Members) && (p.narrowing[p.span(config.ID).class] || p.chunkservers[from].releasing)
}

// awaitsMachine reports whether a copyset with two in-sync members should wait, instead of adding
// newcomer on the machine of one of them, because a chunkserver elsewhere is unavailable only briefly.
func (p *placement) awaitsMachine(config chunk.Copyset, newcomer chunk.ChunkserverID) bool {
	live := InSync(config)
	if len(live) < redundant || !p.sharesHost(newcomer, live) {
		return false
	}
	return slices.ContainsFunc(p.all, func(d disk) bool {
		givenUp := d.standing == away || d.draining || d.lagsForLong && d.trust >= inBackoff
		fits := d.space < marginal && !p.refuses(d.id, config.ID)
		returns := !d.mayReceive() && !givenUp && fits
		return returns && d.class == p.span(config.ID).class && config.Member(d.id) == nil && !p.sharesHost(d.id, live)
	})
}

// dispensable returns the members of out that a copyset can drop, given the members that stay. The others
// remain listed because the copyset needs their machines: if one returns, a short resync restores the
// spread.
func (p *placement) dispensable(config chunk.Copyset, staying []chunk.Member, out []chunk.ChunkserverID) (drop []chunk.ChunkserverID) {
	for _, id := range out {
		if p.chunkservers[id].host == "" || p.sharesHost(id, staying) || p.machines(staying) >= p.machinesNeeded(config, id, p.machines(staying)) {
			drop = append(drop, id)
		} else {
			staying = append(slices.Clip(staying), chunk.Member{Chunkserver: id})
		}
	}
	return drop
}

// machinesNeeded returns the number of machines that a copyset must still span after member id has left.
// left is the number that it would span.
func (p *placement) machinesNeeded(config chunk.Copyset, id chunk.ChunkserverID, left int) int {
	switch seen := p.chunkservers[id]; {
	case seen.draining && seen.removal != fsm.SafeRemoval, p.misplaced(config, id) && p.narrowingAccepted(config, left):
		return 1 // an operator has ordered it
	case p.lacksSpace(config, id):
		return min(redundant, p.wanted(config))
	}
	return p.wanted(config)
}

// recordReleases notes the chunkservers from which next takes a replica for lack of space.
func (f *Fleet) recordReleases(now time.Time, next []chunk.Copyset) {
	for _, config := range next {
		for _, m := range f.copysets[config.ID].Members {
			if config.Member(m.Chunkserver) == nil && f.last.lacksSpace(config, m.Chunkserver) {
				d := f.space[m.Chunkserver]
				d.released = now
				f.space[m.Chunkserver] = d
			}
		}
	}
}
