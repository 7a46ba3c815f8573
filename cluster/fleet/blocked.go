package fleet

import (
	"cmp"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// This file has the rules for copysets of three replicas whose writes are blocked, because no two
// in-sync members can work together. One member continues alone and resyncs a second. The others stay
// current until writes are permitted again, so that the copyset can still continue from any of them.

const (
	// blockedPatience is how long blocked writes wait for a member that is down or partitioned. It
	// covers the restart of a process, which should not start a rebuild.
	blockedPatience = 15 * time.Second

	// blockedBackoff replaces the backoff of a chunkserver that lagged, for a resync that unblocks writes.
	blockedBackoff = 20 * time.Second

	// maxListed bounds the members of a copyset in which one resync after another fails.
	maxListed = 8
)

// writesBlocked reports whether a copyset that should have several replicas has at most one that is
// in sync, working and reachable from the primary. Its writes are then blocked or stored on one disk,
// so a resync takes priority over free space. If the primary hangs, the others must reach each other.
func (o *outlook) writesBlocked(config chunk.Copyset) bool {
	there, primary := 0, config.Primary
	for _, m := range config.Members {
		id := m.Chunkserver
		if m.State != chunk.InSync || o.chunkservers[id].standing == failed || o.hangs(config, id) || o.contradicted(config, m) {
			continue
		}
		if o.hangs(config, primary) {
			primary = id
		}
		there += count(!o.cutOff(primary, id))
	}
	return there < config.Redundancy()
}

// stuck reports whether a copyset's writes are blocked, and no resync that would unblock them can run.
func (o *outlook) stuck(config chunk.Copyset) bool {
	switch {
	case config.WriteMinimum() == 1, !o.writesBlocked(config):
		return false
	case countInSync(config) > 1, !o.usable(config, *config.Member(config.Primary)):
		return true
	}
	return !o.hasSecond(config)
}

// hasSecond reports whether a member is on its way into the in-sync set.
func (o *outlook) hasSecond(config chunk.Copyset) bool {
	return slices.ContainsFunc(config.Members, func(m chunk.Member) bool {
		return m.State == chunk.Syncing && o.chunkservers[m.Chunkserver].standing == present &&
			!o.partitioned(config.Primary, m.Chunkserver) && !o.needsResync(config, m)
	})
}

// usable reports whether a copyset can continue from a member alone.
func (o *outlook) usable(config chunk.Copyset, m chunk.Member) bool {
	seen := o.chunkservers[m.Chunkserver]
	complete := m.State == chunk.InSync || m.Current && seen.catchesUp
	return complete && seen.standing == present && !o.hangs(config, m.Chunkserver) && !o.contradicted(config, m)
}

// needsResync reports whether a current member cannot catch up with the primary.
func (o *outlook) needsResync(config chunk.Copyset, m chunk.Member) bool {
	r := o.reports[config.ID]
	return m.Current && (!o.chunkservers[m.Chunkserver].catchesUp || r.Epoch == config.Epoch && slices.Contains(r.Diverged, m.Chunkserver))
}

// mayMark reports whether members can be marked as current under a primary. Older metadata servers and
// chunkservers do not know that mark.
func (o *outlook) mayMark(primary chunk.ChunkserverID) bool {
	return o.format8 && o.chunkservers[primary].catchesUp
}

// unblock returns a configuration in which one member of a stuck copyset resyncs a second. It prefers
// to continue from an in-sync member, and among those from the primary.
func (p *placement) unblock(config chunk.Copyset) (next chunk.Copyset, ok bool) {
	survivors := slices.DeleteFunc(slices.Clone(config.Members), func(m chunk.Member) bool { return !p.usable(config, m) })
	slices.SortStableFunc(survivors, func(a, b chunk.Member) int {
		return cmp.Or(count(a.Current)-count(b.Current), count(b.Chunkserver == config.Primary)-count(a.Chunkserver == config.Primary))
	})
	for _, survivor := range survivors {
		alone, ok := p.isolate(config, survivor)
		if !ok {
			continue
		}
		if next, ok = p.addSecond(alone); ok {
			return next, true
		}
	}
	switch {
	case len(survivors) == 0:
		return config, false
	case survivors[0].Current:
		return p.isolate(config, survivors[0]) // it can at least serve reads
	case countInSync(config) > 1:
		if next, ok = p.dropSuspect(config, survivors[0]); ok {
			return next, true
		}
		return p.continueCramped(config, survivors[0])
	case p.awaitsRestart(config):
		return config, false
	}
	if next, ok = p.resyncCurrent(config); ok {
		return next, true
	}
	return p.releaseCurrent(config)
}

// dropSuspect takes out the only other member if it is a suspect, so that it can be resynced.
func (o *outlook) dropSuspect(config chunk.Copyset, survivor chunk.Member) (next chunk.Copyset, ok bool) {
	suspect := slices.ContainsFunc(config.Members, func(m chunk.Member) bool { return o.contradicted(config, m) })
	if len(config.Members) > 2 || !suspect || !o.format8 {
		return config, false
	}
	return o.isolate(config, survivor)
}

// continueCramped continues from one member although the resync of an out member seems not to fit.
// Only a running primary serves reads, frees the space of deleted volumes, and lets an out member measure its
// resync again. The metadata accepts that step only with a syncing member, which the next decision may take out.
func (o *outlook) continueCramped(config chunk.Copyset, survivor chunk.Member) (next chunk.Copyset, ok bool) {
	cramped := o.firstCramped(config)
	if cramped < 0 || !o.mayMark(survivor.Chunkserver) {
		return config, false
	}
	next, ok = o.isolate(config, survivor)
	return o.resync(next, config.Members[cramped].Chunkserver), ok
}

// firstCramped returns the index of the first out member that lacks the space for a resync, or -1.
func (o *outlook) firstCramped(config chunk.Copyset) int {
	return slices.IndexFunc(config.Members, func(m chunk.Member) bool { return m.State == chunk.Out && o.lacksSpace(config, m.Chunkserver) })
}

// awaitsRestart reports whether a member that is not in sync has been down only briefly.
func (o *outlook) awaitsRestart(config chunk.Copyset) bool {
	return slices.ContainsFunc(config.Members, func(m chunk.Member) bool {
		seen := o.chunkservers[m.Chunkserver]
		return m.State != chunk.InSync && seen.standing != present && !seen.overdue
	})
}

// isolate returns config with survivor as its primary and only in-sync member. ok is false while
// another in-sync member is worth waiting for.
func (o *outlook) isolate(config chunk.Copyset, survivor chunk.Member) (next chunk.Copyset, ok bool) {
	next = config
	next.Primary, next.Members = survivor.Chunkserver, slices.Clone(config.Members)
	for i := range next.Members {
		switch m := &next.Members[i]; {
		case m.Chunkserver == survivor.Chunkserver:
			m.State, m.Incarnation, m.Current = chunk.InSync, o.chunkservers[m.Chunkserver].incarnation, false
		case m.State != chunk.InSync:
		case o.givenUp(config, survivor.Chunkserver, *m):
			m.State, m.Current = chunk.Out, true // markCurrent clears that where it does not apply
		default:
			return config, false
		}
	}
	for i, m := range config.Members {
		if m.State == chunk.InSync || m == survivor {
			continue
		}
		if after := o.nextState(next, m); after.State != chunk.InSync { // that report came from the former primary
			next.Members[i] = after
		}
	}
	return next, true
}

// givenUp reports whether a survivor should continue without an in-sync member. If the member cannot be
// marked as current, the copyset can never continue from it once it is out. The survivor then waits for it
// until its replicas are due to be replaced.
func (o *outlook) givenUp(config chunk.Copyset, survivor chunk.ChunkserverID, m chunk.Member) bool {
	id := m.Chunkserver
	switch {
	case o.contradicted(config, m):
		return true
	case o.mayMark(survivor):
		return o.chunkservers[id].overdue || o.cutOff(survivor, id) || o.hangs(config, id)
	}
	return o.chunkservers[id].away || o.severed(survivor, id)
}

// addSecond starts a resync in a copyset that has one in-sync member, unless one is running. In order of
// preference, it uses a new member on another machine, an out member that is short of space, and any
// new member. It removes no member that may be the best surviving replica.
func (p *placement) addSecond(config chunk.Copyset) (next chunk.Copyset, ok bool) {
	if p.hasSecond(config) {
		return config, true
	}
	if p.awaitsRestart(config) {
		return config, false
	}
	var out []chunk.ChunkserverID
	for _, m := range config.Members {
		if m.State != chunk.InSync {
			out = append(out, m.Chunkserver)
		}
	}
	newcomer, found := p.bestCandidate(config, out...)
	if !found || p.refuses(newcomer, config.ID) || p.sharesHost(newcomer, InSync(config)) {
		if next, ok = p.forceResync(config); ok {
			return next, true
		}
	}
	if !found {
		return config, false
	}
	return p.join(config, newcomer, p.overflow(config)...), true
}

// overflow returns the member that must make room for a new one, if the list is full. Of the members whose
// resync has failed, it chooses the one that joined last.
func (p *placement) overflow(config chunk.Copyset) []chunk.ChunkserverID {
	if len(config.Members) < maxListed {
		return nil
	}
	for _, m := range slices.Backward(config.Members) {
		if m.State != chunk.InSync && !m.Current {
			return []chunk.ChunkserverID{m.Chunkserver}
		}
	}
	return nil
}

// forceResync starts the resync of an out member despite low space, because writes are blocked. Other
// out members are retained, since one may be the best surviving replica.
func (p *placement) forceResync(config chunk.Copyset) (next chunk.Copyset, ok bool) {
	for _, m := range config.Members {
		if m.State == chunk.Out && !m.Current && p.mayResync(config, m.Chunkserver) && !p.preservesSuspect(config, m.Chunkserver) {
			return p.resync(config, m.Chunkserver), true
		}
	}
	return config, false
}

// resyncCurrent resyncs a current member that cannot catch up. The member's replica is incomplete during
// the resync, so this step is only for a copyset that has no other way to a second replica.
func (p *placement) resyncCurrent(config chunk.Copyset) (next chunk.Copyset, ok bool) {
	for _, m := range config.Members {
		if p.needsResync(config, m) && p.mayResync(config, m.Chunkserver) {
			return p.resync(config, m.Chunkserver), true
		}
	}
	return config, false
}

// mayResync reports whether a member's resync can succeed if it leaves no headroom.
func (o *outlook) mayResync(config chunk.Copyset, id chunk.ChunkserverID) bool {
	seen := o.chunkservers[id]
	return seen.standing == present && seen.mayFitWithoutHeadroom(config.ID) && !seen.rests(config) && !o.partitioned(config.Primary, id)
}

// resync returns config with a member syncing, and no longer current.
func (o *outlook) resync(config chunk.Copyset, id chunk.ChunkserverID) chunk.Copyset {
	config.Members = slices.Clone(config.Members)
	*config.Member(id) = chunk.Member{Chunkserver: id, Incarnation: o.chunkservers[id].incarnation, State: chunk.Syncing}
	return config
}

// releaseCurrent clears the marks of current members that have been down for long. It does so only if an
// out member lacks the space for a resync, and the purges that would free space wait because of the marks.
func (o *outlook) releaseCurrent(config chunk.Copyset) (next chunk.Copyset, ok bool) {
	r := o.reports[config.ID]
	awaited := slices.ContainsFunc(config.Members, func(m chunk.Member) bool { return m.Current && !o.chunkservers[m.Chunkserver].away })
	cramped := o.firstCramped(config) >= 0
	if r.Epoch != config.Epoch || !r.Backlogged || awaited || !cramped {
		return config, false
	}
	config.Members = slices.Clone(config.Members)
	for i := range config.Members {
		config.Members[i].Current = false
	}
	return config, true
}

// disqualify takes out a current member that has lost acknowledged writes, while the primary is sound.
func (o *outlook) disqualify(config chunk.Copyset) (next chunk.Copyset, ok bool) {
	i := slices.IndexFunc(config.Members, func(m chunk.Member) bool { return m.Current && o.contradicted(config, m) })
	if i < 0 || !o.usable(config, *config.Member(config.Primary)) {
		return config, false
	}
	config.Members = slices.Clone(config.Members)
	config.Members[i].State, config.Members[i].Current = chunk.Out, false
	return config, true
}

// markCurrent returns next with the marks that follow from config. A member becomes current when it
// leaves the in-sync set of a copyset that then accepts no writes. The mark ends when writes are permitted
// again. It also ends when another member completes a resync, because that member regards entries as
// committed that the marked one may lack.
func (o *outlook) markCurrent(config, next chunk.Copyset) chunk.Copyset {
	marks := countInSync(next) < next.WriteMinimum() && o.mayMark(next.Primary)
	if !marks && !next.HasCurrent() {
		return next
	}
	resynced := slices.ContainsFunc(config.Members, func(m chunk.Member) bool {
		after := next.Member(m.Chunkserver)
		return m.State == chunk.Syncing && !m.Current && after != nil && after.State == chunk.InSync
	})
	next.Members = slices.Clone(next.Members)
	for i := range next.Members {
		m := &next.Members[i]
		switch before := config.Member(m.Chunkserver); {
		case !marks, before == nil, m.State == chunk.InSync, o.contradicted(config, *before):
			m.Current = false
		case before.State == chunk.InSync:
			m.Current = true
		case resynced:
			m.Current = false
		}
	}
	return next
}
