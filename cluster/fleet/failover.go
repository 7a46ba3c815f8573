package fleet

import (
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// This file chooses a copyset's primary and its in-sync members. Each complete member is tried as the primary,
// with each set of complete members that could continue beside it. permits removes the choices that would give
// up too much, and rank orders the others. If none remains, the copyset cannot serve and is left as it is.

// blockedPatience is how long the writes of a copyset with three replicas wait for one of its last two members
// that is down or partitioned. It covers the restart of a process, which should not start a rebuild.
const blockedPatience = 15 * time.Second

// A verdict is the result of a decision about one copyset.
type verdict uint8

const (
	steady  verdict = iota // it serves, and its members need no change
	changed                // it gets a new configuration
	waits                  // its primary may be back at any moment
	blocked                // it lacks the replicas to accept writes
)

// decide returns the next configuration of a copyset, except for the epoch, if the verdict is changed.
func (p *placement) decide(config chunk.Copyset) (chunk.Copyset, verdict) {
	if next, ok := p.lowerCount(config); ok { // first, because it may unblock writes
		return next, changed
	}
	if !p.faultFree(config) {
		r := p.roster(config)
		if next, v := r.failover(); v != steady {
			return next, v
		}
	}
	if next, ok := p.raiseCount(config); ok {
		return next, changed
	}
	return config, steady
}

// faultFree reports whether all members are in sync and no fault is known. That is true for almost
// all copysets, and much cheaper to see than to rank the choices.
func (o *outlook) faultFree(config chunk.Copyset) bool {
	for _, m := range config.Members {
		seen := o.chunkservers[m.Chunkserver]
		unchanged := m.State == chunk.InSync && seen.standing == present && seen.incarnation == m.Incarnation && !o.behind[copyID{config.ID, m.Chunkserver}]
		if !unchanged || len(seen.links) > 0 || seen.disk >= stalled || seen.speed != normal || seen.space >= marginal || seen.reluctance() > 0 {
			return false
		}
	}
	return config.Primary != 0 && len(o.reports[config.ID].Lagging) == 0
}

// failover returns the best configuration of the present members.
func (r *roster) failover() (chunk.Copyset, verdict) {
	if next, ok := r.dropOutdated(); ok {
		return next, changed
	}
	best, found := r.bestChoice()
	switch {
	case !found:
		return r.config, blocked
	case best.primary.standing != present:
		return r.config, waits
	case best.next.Primary != r.config.Primary || !slices.Equal(best.next.Members, r.config.Members):
		return best.next, changed
	case best.stuck:
		return r.config, blocked
	}
	return r.config, steady
}

// dropOutdated takes out one in-sync member that lacks acknowledged writes, as soon as a sound one is in sync.
// This step comes before all others, because the copyset serves nothing until then. Only an out member can be
// resynced, so it may also provide the second replica for the next step.
func (r *roster) dropOutdated() (next chunk.Copyset, ok bool) {
	dropped := r.find(func(m *member) bool { return m.State == chunk.InSync && m.data == outdated })
	if dropped == nil {
		return next, false
	}
	next = r.config
	next.Members = slices.Clone(r.config.Members)
	next.Member(dropped.Chunkserver).State = chunk.Out
	if next.Primary = r.successor(next); next.Primary == 0 {
		return next, false
	}
	if countInSync(next) >= minInSync(r.config) {
		return next, true
	}
	r.advance(next)
	return next, r.justify(next, func(*member) bool { return true })
}

// minInSync returns how many members must stay in sync, unless another one is being resynced.
func minInSync(config chunk.Copyset) int { return min(config.WriteMinimum(), countInSync(config)) }

// A hindrance is what a member costs its copyset while it is in sync.
type hindrance uint8

const (
	harmless    hindrance = iota
	slowsWrites           // its disk is much slower than the others
	failsWrites           // it is full or in its margin, but serves reads and deletions
	delaysAll             // it has made no progress for seconds
	blocksAll             // it has failed, hangs, is outdated, or the primary cannot reach it
)

// hindrance returns what a member would cost under a primary. An absent member is harmless, because it either
// returns or fails within seconds.
func (r *roster) hindrance(m, primary *member) hindrance {
	// If all others are busy too, taking out a stalled member would only add a resync to their load.
	faster := func(o *member) bool { return o != m && o.data >= synced && o.standing < failed && o.disk == prompt }
	switch {
	case m.standing >= failed, m.disk == hung, m.data == outdated, m != primary && r.partitioned(primary.Chunkserver, m.Chunkserver):
		return blocksAll
	case m.disk == stalled && r.has(faster):
		return delaysAll
	case m.space == full, m.space == marginal && !r.has(isCrossing), m.data == synced && m.room >= cramped:
		return failsWrites
	case m.speed == evicted:
		return slowsWrites
	}
	return harmless
}

func isCrossing(m *member) bool { return m.State == chunk.InSync && m.crossing }

// A choice is one way in which a copyset can continue.
type choice struct {
	next    chunk.Copyset
	primary *member
	worst   hindrance // among the members that are in sync in next
	stuck   bool      // writes wait, and no resync will end that
}

// bestChoice returns the best of the permitted choices. For each primary it tries the sets that exclude all members
// beyond some hindrance. No other set is worth trying, because only the worst hindrance determines what clients get.
func (r *roster) bestChoice() (best choice, found bool) {
	var least choiceRank
	for i := range r.members {
		primary := &r.members[i]
		if !primary.sound() && (primary.data != inSync || primary.standing != absent) {
			continue
		}
		costs := r.costs(primary)
		for worst := costs[i]; worst < blocksAll; worst++ {
			if !slices.Contains(costs, worst) {
				continue
			}
			c, ok := r.choose(primary, costs, worst)
			if !ok {
				continue
			}
			if rank := r.rank(c); !found || slices.Compare(rank[:], least[:]) < 0 {
				best, least, found = c, rank, true
			}
		}
	}
	return best, found
}

// costs returns the hindrance of each member under a primary, and blocksAll for those that cannot be in sync. A
// current member can only take over alone, because it may differ from the others in unacknowledged entries. The
// result is valid until the next call.
func (r *roster) costs(primary *member) []hindrance {
	r.hindrances = r.hindrances[:0]
	for i := range r.members {
		cost := blocksAll
		if m := &r.members[i]; m == primary || m.data >= synced && primary.data >= synced {
			cost = r.hindrance(m, primary)
		}
		r.hindrances = append(r.hindrances, cost)
	}
	return r.hindrances
}

// choose returns the choice in which the members up to a hindrance are in sync, if that is permitted.
func (r *roster) choose(primary *member, costs []hindrance, worst hindrance) (c choice, ok bool) {
	next := r.config
	next.Primary, next.Members = primary.Chunkserver, slices.Clone(r.config.Members)
	for i := range next.Members {
		switch m := &next.Members[i]; {
		case costs[i] <= worst:
			m.State, m.Current = chunk.InSync, false
			if r.members[i].standing == present { // a restarted member participates only once its new process is named
				m.Incarnation = r.members[i].incarnation
			}
		case m.State == chunk.InSync:
			m.State = chunk.Out
		}
	}
	if !r.permits(next, primary, costs) {
		return c, false
	}
	next, stuck := r.repair(next)
	// A stuck copyset may still lose its other members if one is out of space. Only a running primary serves reads,
	// frees the space of deleted volumes, and lets an out member measure its resync again.
	ok = countInSync(next) >= minInSync(r.config) || !stuck || r.has(lacksRoom) && r.justify(next, lacksRoom)
	return choice{next, primary, worst, stuck}, ok
}

// permits reports whether a copyset may give up the in-sync members that are out in next.
//
//   - A member that does not block the copyset leaves only if two present members remain. A full or slow one also
//     stays for the second machine, so writes fail before a lack of space costs that machine.
//   - A member that blocks the copyset leaves at once, unless writes would then wait for a resync. In that case it
//     gets some time to return.
//   - A member that was resynced into its margin is needed, and so is not passed over for its lack of space.
func (r *roster) permits(next chunk.Copyset, primary *member, costs []hindrance) bool {
	var optional, awaited, someAbsent bool
	working := make([]chunk.Member, 0, 4)
	for i := range r.members {
		m, stays := &r.members[i], next.Members[i].State == chunk.InSync
		leaves := m.State == chunk.InSync && !stays
		if m.data == synced && !stays && m.space == marginal && m.room < cramped && costs[i] == failsWrites {
			return false
		}
		optional = optional || leaves && costs[i] < blocksAll
		awaited = awaited || leaves && !r.givenUp(m, primary)
		someAbsent = someAbsent || stays && m.standing == absent
		if m.State == chunk.InSync && costs[i] <= failsWrites {
			working = append(working, m.Member)
		}
	}
	switch {
	case optional:
		return countInSync(next) >= redundant && !someAbsent && r.machines(InSync(next)) >= min(redundant, r.machines(working))
	case countInSync(next) < minInSync(r.config), primary.data == current:
		return !awaited
	}
	return true
}

// givenUp reports whether a primary has waited long enough for an in-sync member.
func (r *roster) givenUp(m, primary *member) bool {
	return m.data == outdated || m.standing >= overdue || m.disk == hung || r.partition(primary.Chunkserver, m.Chunkserver) >= cutOff
}

// A choiceRank orders choices lexicographically. The least is the best.
type choiceRank [12]int

// rank applies the criteria for a choice, in the order of their importance.
func (r *roster) rank(c choice) choiceRank {
	id, size := c.next.Primary, countInSync(c.next)
	var (
		unavailable = count(c.primary.standing != present && id != r.config.Primary)
		unprotected = count(size < r.config.Redundancy())
		stuck       = count(c.stuck)
		takesOver   = count(c.primary.data == current)
		wrongSide   = 0 // all copysets must survive a partition on the same machine
	)
	if size == 1 && (countInSync(r.config) > 1 || id != r.config.Primary) {
		wrongSide = 1 + r.precedence[id]
	}
	rank := choiceRank{unavailable, unprotected, stuck, takesOver, wrongSide, int(c.worst), -size}
	asPrimary := r.rankPrimary(r.config.Primary, c.next, c.primary)
	copy(rank[len(rank)-len(asPrimary):], asPrimary[:])
	return rank
}

// rankPrimary ranks a member as the primary of config, whose primary so far was incumbent. Any in-sync member
// qualifies, because it fetches missing entries from the others. Those need not reach each other.
func (o *outlook) rankPrimary(incumbent chunk.ChunkserverID, config chunk.Copyset, m *member) [5]int {
	return [...]int{o.missing(config, m.Chunkserver), m.reluctance(), count(m.speed >= demoted), count(m.Chunkserver != incumbent), inheritance(config, m.Chunkserver)}
}

// missing returns a weighted count of the members from which a chunkserver is partitioned. One
// in-sync member outweighs all others.
func (o *outlook) missing(config chunk.Copyset, id chunk.ChunkserverID) (n int) {
	for _, m := range config.Members {
		switch {
		case m.Chunkserver == id, !o.partitioned(m.Chunkserver, id):
		case m.State == chunk.InSync:
			n += len(config.Members)
		default:
			n++
		}
	}
	return n
}

// inheritance returns a member's position in the order of equally good primaries. The first member comes first, which
// spreads primaries like copysets. The remaining order depends on the copyset ID, so that a failed chunkserver's
// load is shared.
func inheritance(config chunk.Copyset, id chunk.ChunkserverID) int {
	i := slices.IndexFunc(config.Members, func(m chunk.Member) bool { return m.Chunkserver == id })
	if i == 0 {
		return 0
	}
	others := len(config.Members) - 1
	first := (int(uint32(config.ID)*0x9e3779b1>>16) + 1) % others
	return 1 + (i-1-first+others)%others
}

// successor returns the best sound primary among the members that are in sync in next, or 0 if there is none.
func (r *roster) successor(next chunk.Copyset) (best chunk.ChunkserverID) {
	var least [5]int
	for i := range r.members {
		m := &r.members[i]
		if !m.sound() || memberOf(next, m.Chunkserver).State != chunk.InSync {
			continue
		}
		if rank := r.rankPrimary(r.config.Primary, next, m); best == 0 || slices.Compare(rank[:], least[:]) < 0 {
			best, least = m.Chunkserver, rank
		}
	}
	return best
}
