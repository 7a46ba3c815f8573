package fleet

import (
	"cmp"
	"maps"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// maxJoining bounds how many copysets a chunkserver joins at a time, so that some moves finish
// early and its disk can still serve clients.
const maxJoining = 4

// plan returns the next configurations of the copysets that need one, and the number that are
// blocked for lack of replicas. Failures are handled first (failover.go). Idle copysets are then
// rearranged so that each has all its replicas, spread over the chunkservers of its class that are
// staying, in proportion to their capacity.
//
// The plan depends only on the configurations and the outlook, so a new leader continues where the
// last one stopped. Every optional move improves spread or balance, so moves terminate.
func (o *outlook) plan(configs []chunk.Copyset) (changes []chunk.Copyset, waiting int) {
	p := o.measure(configs)
	resting := make([]chunk.Copyset, 0, len(configs))
	for _, config := range configs {
		switch next, v := p.decide(config); {
		case v == changed:
			p.book(config, next)
			changes = append(changes, o.markCurrent(config, next))
		case v == blocked:
			waiting++
		case v == steady && o.isIdle(config):
			resting = append(resting, config)
		}
	}
	for _, config := range resting {
		if next, ok := p.nextStep(config); ok {
			changes = append(changes, next)
		}
	}
	changes = append(changes, o.sharePrimaries(configs, resting, changes)...)
	for i := range changes {
		changes[i].Epoch++
	}
	return changes, waiting
}

// isIdle reports whether a copyset is idle: all in-sync members are present and none is syncing.
func (o *outlook) isIdle(config chunk.Copyset) bool {
	return !slices.ContainsFunc(config.Members, func(m chunk.Member) bool {
		return m.State == chunk.Syncing || m.State == chunk.InSync && o.chunkservers[m.Chunkserver].standing != present
	})
}

// mayReceive reports whether a chunkserver may receive replicas.
func (s serverStatus) mayReceive() bool {
	return s.mayUnblock() && s.space < marginal && s.trust < inBackoff && s.speed < evicted
}

// mayUnblock reports whether a chunkserver may receive a replica for which writes wait.
func (s serverStatus) mayUnblock() bool {
	return s.standing == present && s.space < full && !s.draining && s.trust < justLagged
}

// placement tracks the load of each chunkserver while moves are planned.
type placement struct {
	*outlook
	disks     map[chunk.ChunkserverID]*disk
	targets   map[string][]*disk // by class, those that may receive replicas
	reserves  map[string][]*disk // by class, the others that may receive a replica for which writes wait
	stalled   []*disk            // those that make no progress
	narrowing map[string]bool    // classes in which a replica is moving to a machine that has another
	leaving   map[chunk.CopysetID][]chunk.ChunkserverID
	degraded  map[string]bool             // classes that are not rebalanced, because a copyset is degraded or cannot finish its move
	lowest    map[chunk.CopysetID]float64 // cache of lowestFill, by the first ID of each span
	all       []disk                      // backs disks

	judged     []member    // backs each roster
	hindrances []hindrance // backs the result of roster.costs
}

// A disk is a chunkserver in a placement.
type disk struct {
	serverStatus
	id         chunk.ChunkserverID
	load       float64 // sum of its replicas' weights, excluding those about to be removed
	joining    int     // resyncs in progress
	unblocking int     // those of them for which writes wait
}

// fillWith returns the load per byte of capacity, if the load were larger by weight.
func (d *disk) fillWith(weight float64) float64 { return (d.load + weight) / max(1, d.capacity) }

// disk returns a chunkserver. One that is not in the outlook has the zero status.
func (p *placement) disk(id chunk.ChunkserverID) *disk {
	d := p.disks[id]
	if d == nil {
		d = &disk{id: id}
		p.disks[id] = d
	}
	return d
}

// reset starts a plan in which no chunkserver has any load. It reuses the memory of the last one.
func (p *placement) reset(o *outlook) {
	p.outlook = o
	if p.disks == nil {
		p.disks, p.targets = make(map[chunk.ChunkserverID]*disk), make(map[string][]*disk)
	}
	clear(p.disks)
	clear(p.leaving)
	clear(p.degraded)
	clear(p.narrowing)
	clear(p.reserves)
	clear(p.lowest)
	for class, targets := range p.targets {
		p.targets[class] = targets[:0]
	}
	p.stalled = p.stalled[:0]
	p.all = slices.Grow(p.all[:0], len(o.chunkservers))
	for id, seen := range o.chunkservers {
		p.all = append(p.all, disk{serverStatus: seen, id: id})
		d := &p.all[len(p.all)-1]
		p.disks[id] = d
		if d.disk >= stalled {
			p.stalled = append(p.stalled, d)
		}
		if d.mayReceive() {
			p.targets[d.class] = append(p.targets[d.class], d)
		} else if d.mayUnblock() {
			set(&p.reserves, d.class, append(p.reserves[d.class], d))
		}
	}
}

// release takes a replica that is about to be removed off its chunkserver's load.
func (p *placement) release(config chunk.Copyset, id chunk.ChunkserverID) {
	p.disk(id).load -= p.span(config.ID).weight
}

// measure returns the loads under configs. The result is valid until the next call.
func (o *outlook) measure(configs []chunk.Copyset) *placement {
	p := &o.scratch
	p.reset(o)
	for _, config := range configs {
		s := o.span(config.ID)
		for _, m := range config.Members {
			d := p.disk(m.Chunkserver)
			d.load += s.weight
			if m.State == chunk.Syncing {
				p.countResync(config, d)
			}
		}
		if countInSync(config) < o.wanted(config) {
			set(&p.degraded, s.class, true)
		}
	}
	// Idle copysets come last, because their members are removed now. They must see the loads on
	// which their move was planned, or the member that just joined would be removed again.
	for _, resting := range []bool{false, true} {
		for _, config := range configs {
			if len(config.Members) <= o.wanted(config) || o.isIdle(config) != resting {
				continue
			}
			surplus := p.surplus(config)
			set(&p.leaving, config.ID, surplus)
			staysForNow := resting && len(surplus) > 0 && !p.primaryReachesAll(p.leave(config, surplus))
			for _, id := range surplus {
				p.release(config, id)
				if staysForNow { // its load is then too low for balancing
					set(&p.degraded, p.disk(id).class, true)
				}
			}
		}
	}
	return p
}

// countResync counts a resync of a copyset on d.
func (p *placement) countResync(config chunk.Copyset, d *disk) {
	d.joining++
	d.unblocking += count(countInSync(config) < config.WriteMinimum())
	if p.sharesHost(d.id, InSync(config)) {
		set(&p.narrowing, d.class, true)
	}
}

// surplus returns the members that a copyset will not need once its resyncs complete: the most
// dispensable ones of those that are not out, and the out members that add no machine.
func (p *placement) surplus(config chunk.Copyset) (surplus []chunk.ChunkserverID) {
	staying := make([]chunk.Member, 0, 4)
	for _, m := range config.Members {
		if m.State != chunk.Out {
			staying = append(staying, m)
		}
	}
	if len(staying) < p.wanted(config) {
		return nil
	}
	for len(staying) > p.wanted(config) {
		first := slices.MaxFunc(staying, func(a, b chunk.Member) int {
			x, y := p.removalRank(config, staying, a), p.removalRank(config, staying, b)
			return slices.Compare(x[:], y[:])
		})
		surplus = append(surplus, first.Chunkserver)
		staying = without(staying, []chunk.ChunkserverID{first.Chunkserver})
	}
	var out []chunk.ChunkserverID
	for _, m := range config.Members {
		if m.State == chunk.Out {
			out = append(out, m.Chunkserver)
		}
	}
	return append(surplus, p.dispensable(config, staying, out)...)
}

// removalRank ranks a member for removal; ranks compare lexicographically. It prefers in-sync
// members, then those that are partitioned, draining, full, share a machine or zone with others, are of
// another class, share a journal device, or are fullest, and finally non-primaries. The class comes before machines and
// zones as far as an operator has accepted that. A partitioned or full member stays if it is on the second machine.
//
// The order must agree with the reasons for a move. Otherwise the member that has just joined leaves, and the move repeats.
func (p *placement) removalRank(config chunk.Copyset, staying []chunk.Member, m chunk.Member) [12]float64 {
	d, misplaced := p.disk(m.Chunkserver), p.misplaced(config, m.Chunkserver)
	accepted := misplaced && p.narrowingAccepted(config, p.machines(staying, d.id))
	keepsTwo := p.machines(staying, d.id) >= min(redundant, p.machines(staying))

	overlap := p.common(d, staying)
	journalOverlap := overlap % commonHost
	locationOverlap := overlap - journalOverlap

	return [...]float64{
		penalty(m.State == chunk.InSync), penalty(keepsTwo && p.splits(config, d.id)), penalty(d.draining), penalty(accepted || keepsTwo), penalty(d.space >= marginal), penalty(accepted),
		penalty(p.machines(staying, d.id) == p.machines(staying)), float64(locationOverlap), penalty(misplaced), float64(journalOverlap), d.fillWith(0), penalty(d.id != config.Primary),
	}
}

// nextStep returns the next step for an idle copyset. In order of priority, it removes surplus
// members, adds a missing one, replaces an out member that cannot return, or starts a move. An
// in-sync member is removed only after its replacement is in sync, and an out member only while two
// are in sync.
func (p *placement) nextStep(config chunk.Copyset) (next chunk.Copyset, ok bool) {
	if surplus := p.leaving[config.ID]; len(surplus) > 0 {
		next = p.leave(config, surplus)
		return next, p.primaryReachesAll(next)
	}
	if next, ok = p.shed(config); ok {
		return next, true
	}
	if countInSync(config) < p.wanted(config) {
		if next, ok = p.restore(config); ok || !p.outOfSpace(config) {
			return next, ok
		}
	}
	live := config
	if countInSync(config) < len(config.Members) {
		live.Members = InSync(config)
	}
	move, ok := p.move(live)
	if !ok || config.Member(move.to) != nil {
		return next, false
	}
	next = p.join(config, move.to)
	p.book(config, next)
	p.release(config, move.from)
	return next, true
}

// restore starts the resync of a missing replica. It replaces an out member that cannot return. Otherwise, if the
// copyset is on one disk, it uses an out member that is short of space.
func (p *placement) restore(config chunk.Copyset) (next chunk.Copyset, ok bool) {
	if next, ok = p.replaceOut(config); ok {
		p.book(config, next)
		return next, true
	}
	if countInSync(config) >= config.Redundancy() {
		return next, false
	}
	r, next := p.roster(config), config
	next.Members = slices.Clone(config.Members)
	return next, r.forceResync(next)
}

// outOfSpace reports whether a full member makes the writes of a degraded copyset fail, and waiting will not
// end that. It waits for a member that is down, until that returns or is due to be replaced.
func (o *outlook) outOfSpace(config chunk.Copyset) bool {
	isFull := func(m chunk.Member) bool {
		return m.State == chunk.InSync && o.chunkservers[m.Chunkserver].space >= marginal
	}
	expected := func(m chunk.Member) bool {
		seen := o.chunkservers[m.Chunkserver]
		return seen.standing != present && (seen.standing < away || seen.maintenance)
	}
	return slices.ContainsFunc(config.Members, isFull) && !slices.ContainsFunc(config.Members, expected)
}

// join adds newcomer to a copyset as a syncing member, replacing the given out members.
func (p *placement) join(config chunk.Copyset, newcomer chunk.ChunkserverID, instead ...chunk.ChunkserverID) chunk.Copyset {
	m := chunk.Member{Chunkserver: newcomer, Incarnation: p.disk(newcomer).incarnation, State: chunk.Syncing}
	config.Members = append(without(config.Members, instead), m)
	return config
}

// book updates the loads for the members that join or leave in a step.
func (p *placement) book(config, next chunk.Copyset) {
	for _, m := range config.Members {
		if next.Member(m.Chunkserver) == nil {
			p.release(config, m.Chunkserver)
		}
	}
	for _, m := range next.Members {
		if config.Member(m.Chunkserver) == nil {
			d := p.disk(m.Chunkserver)
			d.load += p.span(config.ID).weight
			p.countResync(next, d)
		}
	}
}

// leave removes the surplus members.
func (p *placement) leave(config chunk.Copyset, surplus []chunk.ChunkserverID) chunk.Copyset {
	r, staying := p.roster(config), config
	staying.Members = slices.Clone(config.Members)
	for _, id := range surplus {
		staying.Member(id).State = chunk.Out
	}
	config.Primary = r.successor(staying)
	config.Members = without(config.Members, surplus)
	return config
}

// primaryReachesAll reports whether the primary reaches all in-sync members. If it would not without the
// surplus members, those must stay. The copyset would otherwise lose members, and rebuild the same ones again.
func (o *outlook) primaryReachesAll(config chunk.Copyset) bool {
	return !slices.ContainsFunc(InSync(config), func(m chunk.Member) bool { return o.partitioned(config.Primary, m.Chunkserver) })
}

// without returns the members whose chunkservers are not in ids.
func without(members []chunk.Member, ids []chunk.ChunkserverID) []chunk.Member {
	return slices.DeleteFunc(slices.Clone(members), func(m chunk.Member) bool { return slices.Contains(ids, m.Chunkserver) })
}

// copysetsPerChain limits how many chains of primaries one plan changes in a range: one for so many
// copysets. Each change interrupts a copyset's I/O briefly.
const copysetsPerChain = 64

// sharePrimaries balances the primaries of each range in which all copysets are resting and none
// changes. Ranges are balanced separately, because they carry very different amounts of I/O.
func (o *outlook) sharePrimaries(configs, resting, changes []chunk.Copyset) (shared []chunk.Copyset) {
	active := make(map[chunk.CopysetID]int) // by the first ID of each span
	for _, some := range [][]chunk.Copyset{configs, changes} {
		for _, config := range some {
			active[o.span(config.ID).First]++
		}
	}
	for len(resting) > 0 {
		first, n := o.span(resting[0].ID).First, 1
		for n < len(resting) && o.span(resting[n].ID).First == first {
			n++
		}
		if n == active[first] && unevenlyLed(resting[:n]) {
			shared = append(shared, o.applyChains(resting[:n])...)
		}
		resting = resting[n:]
	}
	return shared
}

// unevenlyLed reports whether any member has at least two primaries more than another.
func unevenlyLed(configs []chunk.Copyset) bool {
	led, most := make(map[chunk.ChunkserverID]int), 0
	for _, config := range configs {
		led[config.Primary]++
		most = max(most, led[config.Primary])
	}
	return slices.ContainsFunc(configs, func(config chunk.Copyset) bool {
		return slices.ContainsFunc(config.Members, func(m chunk.Member) bool { return led[m.Chunkserver] <= most-2 })
	})
}

// applyChains returns the configurations that repeated calls of balancePrimaries change.
func (o *outlook) applyChains(configs []chunk.Copyset) []chunk.Copyset {
	changes := o.balancePrimaries(configs)
	if len(changes) == 0 || len(configs) <= copysetsPerChain {
		return changes
	}
	next := slices.Clone(configs)
	for chains := len(configs) / copysetsPerChain; chains > 0 && len(changes) > 0; chains-- {
		for _, config := range changes {
			next[slices.IndexFunc(next, func(c chunk.Copyset) bool { return c.ID == config.ID })] = config
		}
		changes = o.balancePrimaries(next)
	}
	changes = nil
	for i, config := range next {
		if config.Primary != configs[i].Primary {
			changes = append(changes, config)
		}
	}
	return changes
}

// balancePrimaries evens out the number of primaries per chunkserver. It searches for a chain of
// copysets from a chunkserver with many primaries to one with at least two fewer, in which each
// chunkserver hands one primary to the next. A slow chunkserver receives none, because it would
// soon lose it again.
func (o *outlook) balancePrimaries(configs []chunk.Copyset) []chunk.Copyset {
	led := make(map[chunk.ChunkserverID][]chunk.Copyset)
	for _, config := range configs {
		led[config.Primary] = append(led[config.Primary], config)
	}
	busiest := slices.SortedFunc(maps.Keys(led), func(a, b chunk.ChunkserverID) int {
		return cmp.Or(len(led[b])-len(led[a]), cmp.Compare(a, b))
	})
	// reached has the copyset that each chunkserver would take over. It is shared by all searches:
	// one that failed has visited no chunkserver with few enough primaries for the later ones.
	reached := make(map[chunk.ChunkserverID]chunk.Copyset)
	for _, first := range busiest {
		if _, known := reached[first]; known {
			continue
		}
		reached[first] = chunk.Copyset{}
		for queue := []chunk.ChunkserverID{first}; len(queue) > 0; queue = queue[1:] {
			at := queue[0]
			if len(led[at]) <= len(led[first])-2 {
				return chain(reached, first, at)
			}
			for _, config := range led[at] {
				for _, m := range config.Members {
					if _, known := reached[m.Chunkserver]; known || m.State != chunk.InSync {
						continue
					}
					if seen := o.chunkservers[m.Chunkserver]; !seen.mayReceive() || seen.reluctance() > 0 || seen.trust >= laggedOften || seen.speed >= demoted || o.missing(config, m.Chunkserver) > 0 {
						continue
					}
					reached[m.Chunkserver] = config
					queue = append(queue, m.Chunkserver)
				}
			}
		}
	}
	return nil
}

// chain returns the changed configurations along the path from first to last.
func chain(reached map[chunk.ChunkserverID]chunk.Copyset, first, last chunk.ChunkserverID) (changes []chunk.Copyset) {
	for at := last; at != first; {
		next := reached[at]
		giver := next.Primary
		next.Primary = at
		changes = append(changes, next)
		at = giver
	}
	return changes
}
