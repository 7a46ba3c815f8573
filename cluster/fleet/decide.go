package fleet

import (
	"math"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// outlook is the input for decisions, apart from the configurations.
type outlook struct {
	spans   []span // the ranges of all pools
	copies  int    // replicas per copyset, if there are no spans
	format8 bool   // the metadata can store the marks of current members

	chunkservers map[chunk.ChunkserverID]serverStatus

	// reports has the latest report of each copyset's primary.
	reports map[chunk.CopysetID]wire.Report

	// suspects are replicas that contradict their own acknowledgments.
	suspects map[copyID]chunk.Epoch

	// behind are the in-sync and current replicas that may lack acknowledged writes. They change only with
	// the configurations, the incarnations and the suspects.
	behind map[copyID]bool

	// refused are replicas that recently did not fit.
	refused map[copyID]bool

	// hung are replicas that have made no progress for hungAfter.
	hung map[copyID]bool

	// precedence ranks the chunkservers, best first, for surviving a partition (see rankSurvivors).
	// It follows from the other fields and the configurations.
	precedence map[chunk.ChunkserverID]int

	scratch placement // reused by each plan
}

// serverStatus is the last known status of a chunkserver. The zero value is one that is disconnected or
// silent, but has not failed yet.
type serverStatus struct {
	standing            standing
	incarnation         chunk.Incarnation     // of the connected process
	unreachable         []chunk.ChunkserverID // peers that it cannot reach
	cutOff              []chunk.ChunkserverID // those that have been unreachable for blockedPatience
	severed             []chunk.ChunkserverID // those that have been unreachable for long
	full                bool                  // it accepts no more writes
	noResyncSpace       []chunk.CopysetID     // copysets whose resync does not fit
	fitsWithoutHeadroom []chunk.CopysetID     // those of noResyncSpace that fit without headroom
	incomplete          []chunk.CopysetID     // copysets whose replica has lost index records
	inBackoff           bool                  // in backoff after lagging
	justLagged          bool                  // it has lagged within blockedBackoff
	overdue             bool                  // down for blockedPatience
	releasing           bool                  // it has just been told to drop a replica that does not fit
	catchesUp           bool                  // see wire.Register
	slow                bool                  // it has lagged repeatedly
	away                bool                  // down long enough to be replaced
	draining            bool                  // an operator is removing its replicas
	removal             fsm.Removal           // with draining, how far that may lower redundancy
	maintenance         bool                  // its machine may stop at any moment, and is expected back
	acceptsReplicas     bool                  // it has space for optional moves
	disk                diskStatus
	withheld            int     // of its maxJoining resyncs, those that must not be used for balance
	capacity            float64 // bytes; 0 if no disk of its class has reported any
	class               string
	host, zone          string // failure domains (see fsm.Chunkserver); empty if unknown
}

func (s *serverStatus) equal(o *serverStatus) bool {
	return s.standing == o.standing && s.incarnation == o.incarnation &&
		slices.Equal(s.unreachable, o.unreachable) && slices.Equal(s.severed, o.severed) && slices.Equal(s.noResyncSpace, o.noResyncSpace) && slices.Equal(s.fitsWithoutHeadroom, o.fitsWithoutHeadroom) &&
		s.full == o.full && s.inBackoff == o.inBackoff && s.slow == o.slow && s.away == o.away && s.draining == o.draining && s.acceptsReplicas == o.acceptsReplicas &&
		s.withheld == o.withheld && s.capacity == o.capacity && s.class == o.class && s.host == o.host && s.zone == o.zone && s.disk == o.disk &&
		s.removal == o.removal && s.maintenance == o.maintenance &&
		slices.Equal(s.incomplete, o.incomplete) && slices.Equal(s.cutOff, o.cutOff) && s.justLagged == o.justLagged && s.overdue == o.overdue && s.releasing == o.releasing && s.catchesUp == o.catchesUp
}

// holds reports whether a resync of the copyset fits.
func (s serverStatus) holds(id chunk.CopysetID) bool {
	return !s.full && !slices.Contains(s.noResyncSpace, id)
}

// mayFitWithoutHeadroom reports whether a resync may fit without headroom. Even a full disk may qualify, once it
// frees its stale blocks.
func (s serverStatus) mayFitWithoutHeadroom(id chunk.CopysetID) bool {
	return !slices.Contains(s.noResyncSpace, id) || slices.Contains(s.fitsWithoutHeadroom, id)
}

// rests reports whether a chunkserver that has lagged must wait before it is resynced in a copyset.
func (s serverStatus) rests(config chunk.Copyset) bool {
	return s.inBackoff && (s.justLagged || countInSync(config) >= config.WriteMinimum())
}

// standing is a chunkserver's availability.
type standing uint8

const (
	absent  standing = iota // disconnected or briefly silent
	present                 // connected and sending heartbeats
	failed                  // silent for too long, or its process is dead
)

// decide computes the next configuration of a copyset, except for the epoch, which plan sets. ok is
// true if it differs from the current one, has enough in-sync members, and its primary is present.
// The rules are:
//
//   - A lower replica count takes effect first, because it may unblock writes.
//   - Suspects are taken out next, including replicas that are behind. Nothing else happens while one
//     of the latter is in sync.
//   - Failed members are taken out.
//   - The primary is a member that reaches the most others. Those need not reach each other.
//   - In-sync members that stall the primary are taken out, if enough others remain or will.
//   - A slow disk is no primary, and is taken out if two others remain.
//   - A member in maintenance is no primary either.
//   - A restarted member is listed with its new incarnation. Until then it does not participate.
//   - Members that are not in sync are resynced.
//   - The replica count rises once the new replicas are in sync.
func (o *outlook) decide(config chunk.Copyset) (next chunk.Copyset, ok bool) {
	if next, ok = o.lowerCount(config); ok {
		return next, true
	}
	if next, ok = o.disqualify(config); ok {
		return next, true
	}
	if next, ok = o.removeSuspect(config); ok {
		return next, true
	}
	if o.hasBehind(config) {
		return config, false
	}
	if o.faultFree(config) {
		return o.raiseCount(config)
	}
	next = config
	next.Members = make([]chunk.Member, len(config.Members))
	for i, m := range config.Members {
		next.Members[i] = o.nextState(config, m)
	}
	next.Primary = o.successor(next)
	o.removeUnhealthy(&next)
	o.evictSlow(&next)
	for i := range next.Members {
		m := &next.Members[i]
		if seen := o.chunkservers[m.Chunkserver]; m.State == chunk.InSync && seen.standing == present {
			m.Incarnation = seen.incarnation
		}
	}
	next.Primary = o.successor(next) // changes if the primary itself was taken out
	if next.Primary == config.Primary && slices.Equal(next.Members, config.Members) {
		return o.raiseCount(config)
	}
	return next, countInSync(next) >= minInSync(config) && o.canLead(next.Primary)
}

// canLead reports whether a primary works. A step under one that hangs would only discard replicas.
func (o *outlook) canLead(id chunk.ChunkserverID) bool {
	seen := o.chunkservers[id]
	return seen.standing == present && !seen.disk.hung
}

// faultFree reports whether all members are in sync and no fault is known. That is true for almost
// all copysets, and much cheaper to see than to apply each rule.
func (o *outlook) faultFree(config chunk.Copyset) bool {
	for _, m := range config.Members {
		seen := o.chunkservers[m.Chunkserver]
		if m.State != chunk.InSync || seen.standing != present || seen.incarnation != m.Incarnation || seen.full || len(seen.unreachable) > 0 || seen.disk != (diskStatus{}) {
			return false
		}
	}
	return config.Primary != 0 && !o.chunkservers[config.Primary].maintenance && len(o.reports[config.ID].Lagging) == 0
}

// minInSync returns how many members must be in sync in the next configuration, unless the last two are
// separated (see unblock).
func minInSync(config chunk.Copyset) int { return min(config.WriteMinimum(), countInSync(config)) }

// removeSuspect takes a suspect in-sync member out, as soon as a consistent one is present, which has every
// acknowledged write. Until then the copyset serves nothing, not even reads. If too few in-sync
// members remain, fsm.Reconfigure requires a syncing one. That may be a member that is down, which
// the next decision takes out again.
func (o *outlook) removeSuspect(config chunk.Copyset) (next chunk.Copyset, ok bool) {
	if len(o.reports[config.ID].Suspects) == 0 && !o.hasBehind(config) {
		return config, false
	}
	members := InSync(config)
	contradicted := func(m chunk.Member) bool { return o.contradicted(config, m) }
	reliable := func(m chunk.Member) bool {
		return !contradicted(m) && o.canLead(m.Chunkserver)
	}
	i := slices.IndexFunc(members, contradicted)
	if i < 0 || !slices.ContainsFunc(members, reliable) {
		return config, false
	}
	next = config
	next.Members = slices.Clone(config.Members)
	next.Member(members[i].Chunkserver).State = chunk.Out
	var second *chunk.Member // best candidate for the second replica
	for j := range next.Members {
		m := &next.Members[j]
		if config.Members[j].State == chunk.InSync {
			continue
		}
		*m = o.nextState(config, *m)
		if second == nil || m.State != chunk.Out {
			second = m
		}
	}
	if countInSync(next) < minInSync(config) {
		if second == nil {
			return config, false
		}
		second.State = chunk.Syncing
	}
	next.Primary = o.successor(next)
	if !reliable(memberOf(config, next.Primary)) {
		next.Primary = members[slices.IndexFunc(members, reliable)].Chunkserver
	}
	return next, o.canLead(next.Primary)
}

// contradicted reports whether a member lacks writes that it has acknowledged.
func (o *outlook) contradicted(config chunk.Copyset, m chunk.Member) bool {
	r := o.reports[config.ID]
	return r.Epoch == config.Epoch && slices.Contains(r.Suspects, m.Chunkserver) || o.isBehind(config, m)
}

// preservesSuspect reports whether a suspect's data must be preserved for now. If the only in-sync replica
// fails, the suspect may be the best one left, so another member is resynced first if possible.
func (o *outlook) preservesSuspect(config chunk.Copyset, id chunk.ChunkserverID) bool {
	suspected := func(id chunk.ChunkserverID) bool {
		_, found := o.suspects[copyID{config.ID, id}]
		return found
	}
	return suspected(id) && countInSync(config) < redundant && slices.ContainsFunc(config.Members, func(m chunk.Member) bool {
		seen := o.chunkservers[m.Chunkserver]
		return m.State != chunk.InSync && !suspected(m.Chunkserver) && seen.standing != failed && seen.holds(config.ID) && !seen.rests(config) && !o.partitioned(config.Primary, m.Chunkserver)
	})
}

// nextState returns a member's next state. An out member that is present and has space starts
// syncing, and becomes in sync when the primary reports it. A current member needs no space to catch up.
func (o *outlook) nextState(config chunk.Copyset, m chunk.Member) chunk.Member {
	seen := o.chunkservers[m.Chunkserver]
	fits := seen.holds(config.ID) || m.Current || m.State == chunk.Syncing && seen.mayFitWithoutHeadroom(config.ID) && o.writesBlocked(config)
	there := seen.standing == present && fits && !o.partitioned(config.Primary, m.Chunkserver)
	rests := seen.rests(config) || (seen.disk.evicted || o.refuses(m.Chunkserver, config.ID)) && !o.writesBlocked(config)
	switch {
	case seen.standing == failed:
		m.State = chunk.Out
	case m.Current && seen.standing == present && !seen.catchesUp:
		m.State = chunk.Out
	case m.State == chunk.Syncing && (!fits || o.lags(config, m.Chunkserver)):
		m.State = chunk.Out
	case m.State == chunk.Syncing && there && seen.incarnation != m.Incarnation:
		m.Incarnation = seen.incarnation
	case m.State == chunk.Syncing && there && o.synced(config, m.Chunkserver):
		m.State = chunk.InSync
	case m.State == chunk.Out && there && !rests && !o.preservesSuspect(config, m.Chunkserver):
		m.State, m.Incarnation = chunk.Syncing, seen.incarnation
	}
	return m
}

// removeUnhealthy takes out in-sync members that are full, lagging or unreachable from the primary. If fewer
// than two would remain, it leaves them in: a primary cannot start before all in-sync members have
// replied, and with three replicas it cannot accept writes alone.
//
// Full members also stay if the others are on one machine, so writes fail before a lack of space costs
// a copyset its second machine. If a member hangs, full ones count among those that remain. With a write
// minimum of one, continueAlone decides.
func (o *outlook) removeUnhealthy(config *chunk.Copyset) {
	working := slices.DeleteFunc(InSync(*config), func(m chunk.Member) bool {
		return o.delays(*config, m.Chunkserver) || o.partitioned(config.Primary, m.Chunkserver)
	})
	staying := slices.DeleteFunc(slices.Clone(working), func(m chunk.Member) bool { return o.chunkservers[m.Chunkserver].full })
	if o.canContinue(staying) && o.losesSecondMachine(working, staying) {
		staying = working
	}
	hangs := func(m chunk.Member) bool { return o.hangs(*config, m.Chunkserver) }
	if !o.canContinue(staying) && slices.ContainsFunc(InSync(*config), hangs) {
		// A full member still serves reads and deletions, but a hung one blocks them.
		staying = slices.DeleteFunc(InSync(*config), func(m chunk.Member) bool { return hangs(m) || o.partitioned(config.Primary, m.Chunkserver) })
	}
	if !o.canContinue(staying) {
		if config.WriteMinimum() == 1 {
			o.continueAlone(config)
		}
		return
	}
	for i := range config.Members {
		if m := &config.Members[i]; m.State == chunk.InSync && !slices.Contains(staying, *m) {
			m.State = chunk.Out
		}
	}
}

// canContinue reports whether members could continue alone, because one of them reaches another.
func (o *outlook) canContinue(members []chunk.Member) bool {
	return slices.ContainsFunc(members, func(primary chunk.Member) bool {
		reached := 0
		for _, m := range members {
			reached += count(m == primary || !o.partitioned(primary.Chunkserver, m.Chunkserver))
		}
		return reached >= redundant
	})
}

// partitioned reports whether two chunkservers are both present but cannot reach each other.
func (o *outlook) partitioned(a, b chunk.ChunkserverID) bool {
	return (slices.Contains(o.chunkservers[a].unreachable, b) || slices.Contains(o.chunkservers[b].unreachable, a)) &&
		o.chunkservers[a].standing == present && o.chunkservers[b].standing == present
}

// partitions returns, for each chunkserver, those from which it is partitioned.
func (o *outlook) partitions() (parted map[chunk.ChunkserverID][]chunk.ChunkserverID) {
	for a, seen := range o.chunkservers {
		for _, b := range seen.unreachable {
			if o.partitioned(a, b) {
				set(&parted, a, append(parted[a], b))
				set(&parted, b, append(parted[b], a))
			}
		}
	}
	for id, others := range parted {
		slices.Sort(others)
		parted[id] = slices.Compact(others) // both sides may report the partition
	}
	return parted
}

// cutOff reports whether two chunkservers have been partitioned for longer than blockedPatience.
func (o *outlook) cutOff(a, b chunk.ChunkserverID) bool {
	return o.partitioned(a, b) && (slices.Contains(o.chunkservers[a].cutOff, b) || slices.Contains(o.chunkservers[b].cutOff, a))
}

// severed reports whether two chunkservers have been partitioned for longer than ReplaceAfter.
func (o *outlook) severed(a, b chunk.ChunkserverID) bool {
	return o.partitioned(a, b) && (slices.Contains(o.chunkservers[a].severed, b) || slices.Contains(o.chunkservers[b].severed, a))
}

// missing returns a weighted count of the members from which a chunkserver is partitioned. One
// in-sync member outweighs all others.
func (o *outlook) missing(config chunk.Copyset, id chunk.ChunkserverID) (n int) {
	for _, m := range config.Members {
		switch {
		case !o.partitioned(m.Chunkserver, id):
		case m.State == chunk.InSync:
			n += len(config.Members)
		default:
			n++
		}
	}
	return n
}

// successor returns the next primary, or 0 if there is no candidate. Any in-sync member qualifies,
// because it fetches missing entries from the others, so the best connected one wins. Ties go to a
// disk that is neither demoted nor in maintenance, to the current primary, and then to the first member,
// which spreads primaries like copysets. The remaining order depends on the copyset ID, so that a failed
// chunkserver's load is shared.
func (o *outlook) successor(config chunk.Copyset) (next chunk.ChunkserverID) {
	able := make([]chunk.ChunkserverID, 0, 8)
	if p := config.Member(config.Primary); p != nil && p.State == chunk.InSync && o.chunkservers[p.Chunkserver].standing != failed {
		able = append(able, p.Chunkserver)
	}
	spread := int(uint32(config.ID) * 0x9e3779b1 >> 16)
	for i := range config.Members {
		if i > 0 {
			i = 1 + (spread+i)%(len(config.Members)-1)
		}
		if m := config.Members[i]; m.State == chunk.InSync && o.chunkservers[m.Chunkserver].standing == present {
			able = append(able, m.Chunkserver)
		}
	}
	least := math.MaxInt
	for _, id := range able {
		if n := 4*o.missing(config, id) + 2*count(o.chunkservers[id].maintenance) + count(o.chunkservers[id].disk.demoted); n < least {
			next, least = id, n
		}
		if least == 0 {
			break
		}
	}
	return next
}

// lags reports whether the current epoch's primary has reported a member as lagging, or the member's
// own disk has stalled.
func (o *outlook) lags(config chunk.Copyset, id chunk.ChunkserverID) bool {
	r := o.reports[config.ID]
	return r.Epoch == config.Epoch && slices.Contains(r.Lagging, id) || o.chunkservers[id].disk.stalled
}

// synced reports whether a member's resync is complete and the current epoch's commits require it.
func (o *outlook) synced(config chunk.Copyset, id chunk.ChunkserverID) bool {
	r := o.reports[config.ID]
	return r.Epoch == config.Epoch && slices.Contains(r.Synced, id)
}

// InSync returns the in-sync members.
func InSync(config chunk.Copyset) []chunk.Member {
	return slices.DeleteFunc(slices.Clone(config.Members), func(m chunk.Member) bool { return m.State != chunk.InSync })
}

// countInSync returns the number of in-sync members.
func countInSync(config chunk.Copyset) (n int) {
	for _, m := range config.Members {
		n += count(m.State == chunk.InSync)
	}
	return n
}
