package fleet

import (
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// This file decides how the other members get in sync, once the primary and the in-sync members are chosen. Its
// methods take the configuration with that choice as next, whose members are in the order of the roster.
//
// Of three replicas, writes need two. A member that continues alone therefore resyncs a second at almost any cost.
// The members that it has left stay current until writes are permitted again, so that the copyset can still
// continue from any of them.

const (
	// blockedBackoff replaces the backoff of a chunkserver that lagged, for a resync that unblocks writes.
	blockedBackoff = 20 * time.Second

	// maxListed bounds the members of a copyset in which one resync after another fails.
	maxListed = 8
)

// repair starts and ends the resyncs in next. stuck means that writes wait, and no resync will end that.
func (r *roster) repair(next chunk.Copyset) (repaired chunk.Copyset, stuck bool) {
	r.advance(next)
	if countInSync(next) >= next.WriteMinimum() || r.hasSecond(next) {
		return next, false
	}
	if r.has(isRestarting) {
		return next, true
	}
	if repaired, ok := r.addSecond(next); ok {
		return repaired, false
	}
	r.releaseCurrent(next)
	return next, true
}

// isRestarting reports whether a member that is not in sync has been down only briefly.
func isRestarting(m *member) bool {
	return m.State != chunk.InSync && m.standing > present && m.standing < overdue
}

// advance sets the next state of each member that is in sync in neither configuration.
func (r *roster) advance(next chunk.Copyset) {
	for i := range r.members {
		if m := &r.members[i]; m.State != chunk.InSync && next.Members[i].State != chunk.InSync {
			next.Members[i] = r.nextState(next, m)
		}
	}
}

// nextState returns the next state of a member that is out or syncing. An out member starts syncing if it is
// present and has space. A current member needs no space to catch up.
func (r *roster) nextState(next chunk.Copyset, m *member) chunk.Member {
	urgent := countInSync(next) < next.Redundancy() // writes wait, or are stored on one disk
	hasRoom := m.room < cramped || m.Current || m.State == chunk.Syncing && m.room == cramped && urgent
	// No resync makes progress while a member blocks the primary, so that lag does not count.
	lags := m.disk >= stalled && (r.chunkservers[m.Chunkserver].disk >= stalled || countInSync(next) >= minInSync(r.config))
	passedOver := m.data == synced && next.Primary == r.config.Primary
	state := m.Member
	switch {
	case m.data == outdated:
		state.State, state.Current = chunk.Out, false
	case m.standing >= failed, !hasRoom, lags, passedOver:
		state.State = chunk.Out
	case !r.reachable(next, m):
	case m.State == chunk.Syncing, !rests(next, m) && !r.preserves(next, m) && (urgent || m.room == fits && m.speed < evicted):
		state.State, state.Incarnation = chunk.Syncing, m.incarnation
	}
	return state
}

// reachable reports whether the next primary can talk to a member.
func (r *roster) reachable(next chunk.Copyset, m *member) bool {
	return m.standing == present && !r.partitioned(next.Primary, m.Chunkserver)
}

// rests reports whether a member that has lagged must wait before it is resynced.
func rests(next chunk.Copyset, m *member) bool {
	return m.trust == justLagged || m.trust == inBackoff && countInSync(next) >= next.WriteMinimum()
}

// preserves reports whether a suspect's data must be preserved for now. If the only in-sync replica
// fails, the suspect may be the best one left, so another member is resynced first if possible.
func (r *roster) preserves(next chunk.Copyset, m *member) bool {
	suspected := func(m *member) bool {
		_, found := r.suspects[copyID{next.ID, m.Chunkserver}]
		return found
	}
	return suspected(m) && countInSync(next) < redundant && r.has(func(o *member) bool {
		return !isComplete(o.Member) && !suspected(o) && o.standing < failed && o.room < cramped && !rests(next, o) && !r.partitioned(next.Primary, o.Chunkserver)
	})
}

// hasSecond reports whether a member is on its way into the in-sync set.
func (r *roster) hasSecond(next chunk.Copyset) bool {
	return r.has(func(m *member) bool {
		return next.Member(m.Chunkserver).State == chunk.Syncing && r.reachable(next, m) && !needsResync(m)
	})
}

// needsResync reports whether a current member cannot catch up. One that has diverged from this primary may have
// diverged from any other too, so it is no reason to change the primary.
func needsResync(m *member) bool { return m.Current && m.diverged }

// addSecond starts a resync in a copyset that has one in-sync member. In order of preference, it uses a new member
// on another machine, an out member that is short of space, any new member, and a current member that cannot
// catch up. The last is incomplete during its resync, so the copyset can no longer continue from it.
func (r *roster) addSecond(next chunk.Copyset) (repaired chunk.Copyset, ok bool) {
	var others []chunk.ChunkserverID
	for _, m := range next.Members {
		if m.State != chunk.InSync {
			others = append(others, m.Chunkserver)
		}
	}
	newcomer, found := r.bestCandidate(next, others...)
	preferred := found && !r.refuses(newcomer, next.ID) && !r.sharesHost(newcomer, InSync(next))
	switch {
	case !preferred && r.forceResync(next):
		return next, true
	case found:
		return r.join(next, newcomer, r.overflow()...), true
	case next.Primary != r.config.Primary:
		return next, false // the new primary first finds out which members can catch up
	}
	return next, resync(next, r.find(func(m *member) bool { return needsResync(m) && r.mayResync(next, m) }))
}

// overflow returns the member that must make room for a new one, if the list is full. Of the members whose
// resync has failed, it chooses the one that joined last.
func (r *roster) overflow() []chunk.ChunkserverID {
	if len(r.config.Members) < maxListed {
		return nil
	}
	for _, m := range slices.Backward(r.config.Members) {
		if !isComplete(m) {
			return []chunk.ChunkserverID{m.Chunkserver}
		}
	}
	return nil
}

// forceResync starts the resync of an out member despite low space, and reports whether there was one.
func (r *roster) forceResync(next chunk.Copyset) bool {
	return resync(next, r.find(func(m *member) bool {
		return m.State == chunk.Out && !m.Current && r.mayResync(next, m) && !r.preserves(next, m)
	}))
}

// mayResync reports whether a member's resync can succeed if it leaves no headroom.
func (r *roster) mayResync(next chunk.Copyset, m *member) bool {
	return r.reachable(next, m) && m.room < noRoom && !rests(next, m)
}

// resync makes a member syncing, and no longer current. It returns false if m is nil.
func resync(next chunk.Copyset, m *member) bool {
	if m != nil {
		*next.Member(m.Chunkserver) = chunk.Member{Chunkserver: m.Chunkserver, Incarnation: m.incarnation, State: chunk.Syncing}
	}
	return m != nil
}

// justify makes next acceptable to the metadata although too few members stay in sync, and reports whether it
// could. The metadata requires a syncing member, unless there are only two. If no resync is running, a member that
// satisfies the condition is listed as syncing. The next decision may take it out again.
func (r *roster) justify(next chunk.Copyset, condition func(*member) bool) bool {
	if slices.ContainsFunc(next.Members, func(m chunk.Member) bool { return m.State == chunk.Syncing }) || len(next.Members) == 2 {
		return true
	}
	return resync(next, r.find(func(m *member) bool {
		staysOut := next.Member(m.Chunkserver).State != chunk.InSync // one that has finished its resync may be the next primary
		return staysOut && !isComplete(m.Member) && condition(m)
	}))
}

// lacksRoom reports whether a member that is not in sync lacks the space for a resync.
func lacksRoom(m *member) bool { return m.State != chunk.InSync && m.room >= cramped }

// releaseCurrent clears the marks of current members that have been down for long. It does so only if another
// member lacks the space for a resync, and the purges that would free space wait because of the marks.
func (r *roster) releaseCurrent(next chunk.Copyset) {
	report := r.reports[next.ID]
	awaited := func(m *member) bool { return m.Current && m.standing < away }
	if report.Epoch != r.config.Epoch || !report.Backlogged || r.has(awaited) || !r.has(lacksRoom) {
		return
	}
	for i := range next.Members {
		next.Members[i].Current = false
	}
}

// markCurrent returns next with the marks that follow from config. A member becomes current when it
// leaves the in-sync set of a copyset that then accepts no writes. The mark ends when writes are permitted
// again. It also ends when another member completes a resync, because that member regards entries as
// committed that the marked one may lack.
func (o *outlook) markCurrent(config, next chunk.Copyset) chunk.Copyset {
	marks := countInSync(next) < next.WriteMinimum()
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
		case !marks, before == nil, m.State == chunk.InSync, o.behind[copyID{config.ID, m.Chunkserver}]:
			m.Current = false
		case before.State == chunk.InSync:
			m.Current = true
		case resynced:
			m.Current = false
		}
	}
	return next
}
