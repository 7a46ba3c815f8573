package fleet

import (
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A member is all that a decision knows about one replica: its entry in the configuration, the status of its
// chunkserver, and the primary's report. Only judge combines those, so that all rules agree about a member.
type member struct {
	chunk.Member
	serverStatus // disk includes the stalls that the primary has reported

	data     data
	room     room
	diverged bool // it is current, but cannot catch up with the present primary
}

// data says which acknowledged writes a replica has.
type data uint8

const (
	outdated data = iota // fewer than the configuration says
	stale                // some: it is out, or its resync is in progress
	current              // all, because the copyset has accepted none since it was taken out
	synced               // all, because its resync is complete
	inSync               // all
)

// room says whether the resync of a replica fits on its disk.
type room uint8

const (
	fits          room = iota
	refusedLately      // it did not fit a short time ago
	cramped            // it may fit without headroom; even a full disk may, once it frees its stale blocks
	noRoom
)

// judge returns what is known about a member of a copyset.
func (o *outlook) judge(config chunk.Copyset, listed chunk.Member) member {
	id := listed.Chunkserver
	m := member{Member: listed, serverStatus: o.chunkservers[id]}
	m.room = o.room(config, id, &m.serverStatus)
	// A report says nothing about a process that its configuration does not name.
	report := o.reports[config.ID]
	reported := report.Epoch == config.Epoch && (m.standing != present || m.incarnation == m.Incarnation)
	switch {
	case reported && o.hung[copyID{config.ID, id}]:
		m.disk = hung
	case reported && slices.Contains(report.Lagging, id):
		m.disk = max(m.disk, stalled)
	}
	m.diverged = reported && m.Current && slices.Contains(report.Diverged, id)
	// A resync from an outdated primary has copied only what that primary has.
	resynced := reported && m.State == chunk.Syncing && slices.Contains(report.Synced, id) && !o.behind[copyID{config.ID, config.Primary}]
	switch {
	case o.behind[copyID{config.ID, id}]:
		m.data = outdated
	case m.State == chunk.InSync:
		m.data = inSync
	case resynced && m.standing == present && m.disk < stalled:
		m.data = synced
	case m.Current:
		m.data = current
	default:
		m.data = stale
	}
	return m
}

// room returns whether the resync of a copyset fits on a chunkserver with the given status.
func (o *outlook) room(config chunk.Copyset, id chunk.ChunkserverID, seen *serverStatus) room {
	crowded, usesMargin := slices.Contains(seen.noResyncSpace, config.ID), seen.usesMargin(config.ID)
	switch {
	case crowded && !slices.Contains(seen.fitsWithoutHeadroom, config.ID):
		return noRoom
	case crowded, seen.space == full, usesMargin && !o.needs(config, id):
		return cramped
	case o.refusedOutright[copyID{config.ID, id}], !usesMargin && o.refuses(id, config.ID):
		return refusedLately
	}
	return fits
}

// usesMargin reports whether the replica of a copyset is in the chunkserver's margin, or will be after its resync.
func (s *serverStatus) usesMargin(copyset chunk.CopysetID) bool {
	return s.space == marginal || slices.Contains(s.needMargin, copyset)
}

// needs reports whether a copyset keeps a member in sync although that is in its margin. It does unless it has its
// replicas without that member, or two members outside their margins on as many machines as it needs.
func (o *outlook) needs(config chunk.Copyset, id chunk.ChunkserverID) bool {
	others, outside := 0, make([]chunk.Member, 0, 4)
	for _, m := range config.Members {
		seen := o.chunkservers[m.Chunkserver]
		if m.Chunkserver == id || m.State != chunk.InSync || seen.standing >= failed {
			continue
		}
		others += count(!seen.draining)
		if seen.space < marginal {
			outside = append(outside, m)
		}
	}
	if others >= o.wanted(config) {
		return false
	}
	if len(outside) < redundant {
		return true
	}
	// A member that cannot reach it would take it out again, by becoming the primary.
	if slices.ContainsFunc(outside, func(m chunk.Member) bool { return o.partitioned(m.Chunkserver, id) }) {
		return false
	}
	return o.losesSecondMachine(append(slices.Clip(outside), chunk.Member{Chunkserver: id}), outside)
}

// sound reports whether a copyset can continue from a member: it has every acknowledged write, and it works.
func (m *member) sound() bool {
	complete := m.data >= synced || m.data == current
	return complete && m.standing == present && m.disk < hung
}

// A roster is a copyset with all its members judged.
type roster struct {
	*placement
	config  chunk.Copyset
	members []member // in the order of config.Members
}

// roster judges the members of a copyset. The result is valid until the next call.
func (p *placement) roster(config chunk.Copyset) roster {
	p.judged = p.judged[:0]
	for _, m := range config.Members {
		p.judged = append(p.judged, p.judge(config, m))
	}
	return roster{p, config, p.judged}
}

// find returns the first member that satisfies a condition, or nil.
func (r *roster) find(condition func(*member) bool) *member {
	for i := range r.members {
		if m := &r.members[i]; condition(m) {
			return m
		}
	}
	return nil
}

// has reports whether any member satisfies a condition.
func (r *roster) has(condition func(*member) bool) bool { return r.find(condition) != nil }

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

// isComplete reports whether a configuration says that a member has every acknowledged write.
func isComplete(m chunk.Member) bool { return m.State == chunk.InSync || m.Current }

// isResyncing reports whether the primary overwrites a member's replica. A current member only catches up.
func isResyncing(m chunk.Member) bool { return m.State == chunk.Syncing && !m.Current }
