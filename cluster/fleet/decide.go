package fleet

import (
	"maps"
	"math"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// outlook is what is known of the cluster besides its state: what decisions on
// copysets are made on. Nothing of it needs to be right for data to be safe.
type outlook struct {
	copies int // that each copyset is to have

	chunkservers map[chunk.ChunkserverID]sighting

	// reports is what primaries have told last about the members of their
	// copysets.
	reports map[chunk.CopysetID]wire.Report

	// suspects are copies that are not what their chunkservers acknowledged.
	suspects map[copyID]chunk.Epoch

	// refused are copies for which chunkservers had no room lately.
	refused map[copyID]bool
}

// equal reports whether the same would be decided.
func (o *outlook) equal(p *outlook) bool {
	return o.copies == p.copies && maps.EqualFunc(o.chunkservers, p.chunkservers, sighting.equal) &&
		maps.EqualFunc(o.reports, p.reports, wire.Report.Equal) && maps.Equal(o.suspects, p.suspects) && maps.Equal(o.refused, p.refused)
}

// sighting is how a chunkserver was last seen. The zero value is one that is
// not connected, or silent, but may be back any moment.
type sighting struct {
	standing    standing
	incarnation chunk.Incarnation     // of the connected process
	misses      []chunk.ChunkserverID // others that it can't reach
	severed     []chunk.ChunkserverID // those of them that it has not reached for long
	full        bool                  // nothing more can be written there
	crowded     []chunk.CopysetID     // for what its copies of these lack there is no room
	cramped     []chunk.CopysetID     // but there is some for these of them if none is to be spared
	resting     bool                  // it could not keep up lately
	slow        bool                  // it has failed to keep up again and again
	away        bool                  // failed, and for so long that others shall have its copies
	draining    bool                  // it is to leave
	roomy       bool                  // there is room for copies that others have, too
	host, zone  string                // where it is (see fsm.Chunkserver); empty: not known
}

func (s sighting) equal(o sighting) bool {
	return s.standing == o.standing && s.incarnation == o.incarnation &&
		slices.Equal(s.misses, o.misses) && slices.Equal(s.severed, o.severed) && slices.Equal(s.crowded, o.crowded) && slices.Equal(s.cramped, o.cramped) &&
		s.full == o.full && s.resting == o.resting && s.slow == o.slow && s.away == o.away && s.draining == o.draining && s.roomy == o.roomy &&
		s.host == o.host && s.zone == o.zone
}

// holds reports whether there is room for a copy that is to be brought up to date.
func (s sighting) holds(id chunk.CopysetID) bool { return !s.full && !slices.Contains(s.crowded, id) }

// squeezes reports whether there is some if none is to be spared, as far as is known. A full disk
// may have that of what others have purged.
func (s sighting) squeezes(id chunk.CopysetID) bool {
	return !slices.Contains(s.crowded, id) || slices.Contains(s.cramped, id)
}

// standing is what can be counted on of a chunkserver.
type standing uint8

const (
	absent  standing = iota // not connected, or silent
	present                 // connected, and heard of
	failed                  // silent for too long, or its process is gone
)

// decide works out the next configuration of a copyset, whose epoch plan sets. It is
// ok if it differs from the present one, has enough members in sync, and a primary
// that is there.
//
//   - Members that contradict themselves are out, before anything else.
//   - Members that have failed are out.
//   - The primary is one of those that most others reach. They need not reach each other.
//   - Members in sync that hold it up are out, if enough others are left, or will be.
//   - A member that was restarted is named with its new incarnation: until then it
//     takes part in nothing.
//   - Members that are not in sync are brought up to date.
func (o *outlook) decide(config chunk.Copyset) (next chunk.Copyset, ok bool) {
	if next, ok = o.expel(config); ok {
		return next, true
	}
	next = config
	next.Members = make([]chunk.Member, len(config.Members))
	for i, m := range config.Members {
		next.Members[i] = o.mend(config, m)
	}
	next.Primary = o.successor(next)
	parted := o.relieve(&next)
	for i := range next.Members {
		m := &next.Members[i]
		if seen := o.chunkservers[m.Chunkserver]; m.State == chunk.InSync && seen.standing == present {
			m.Incarnation = seen.incarnation
		}
	}
	next.Primary = o.successor(next) // another one if it held itself up
	changed := next.Primary != config.Primary || !slices.Equal(next.Members, config.Members)
	return next, changed && (parted || whole(next) >= least(config)) && o.chunkservers[next.Primary].standing == present
}

// least is how many members must be in sync in the next configuration, unless the
// last two are parted (see part).
func least(config chunk.Copyset) int { return min(fsm.MinInSync, whole(config)) }

// expel has a member in sync be out that contradicts itself, as soon as another one is
// there that nobody contradicts, which has all that was acknowledged. Before that
// nothing is served, not even to readers. If only one is left in sync, fsm.Reconfigure
// wants somebody to be syncing: that may be one that is away, and is out again next.
func (o *outlook) expel(config chunk.Copyset) (next chunk.Copyset, ok bool) {
	r, members := o.reports[config.ID], InSync(config)
	contradicted := func(m chunk.Member) bool {
		return r.Epoch == config.Epoch && slices.Contains(r.Suspects, m.Chunkserver)
	}
	reliable := func(m chunk.Member) bool {
		return !contradicted(m) && o.chunkservers[m.Chunkserver].standing == present
	}
	i := slices.IndexFunc(members, contradicted)
	if i < 0 || !slices.ContainsFunc(members, reliable) {
		return config, false
	}
	next = config
	next.Members = slices.Clone(config.Members)
	next.Member(members[i].Chunkserver).State = chunk.Out
	var second *chunk.Member // who is most likely to be
	for j := range next.Members {
		m := &next.Members[j]
		if config.Members[j].State == chunk.InSync {
			continue
		}
		if *m = o.mend(config, *m); second == nil || m.State != chunk.Out {
			second = m
		}
	}
	if whole(next) < least(config) {
		if second == nil {
			return config, false
		}
		second.State = chunk.Syncing
	}
	next.Primary = o.successor(next)
	return next, o.chunkservers[next.Primary].standing == present
}

// spares reports whether a suspect is kept as it is. If the only copy in sync fails, it
// may be the best that is left: so another one is brought up to date first, if any can
// be.
func (o *outlook) spares(config chunk.Copyset, id chunk.ChunkserverID) bool {
	suspected := func(id chunk.ChunkserverID) bool {
		_, found := o.suspects[copyID{config.ID, id}]
		return found
	}
	return suspected(id) && whole(config) < fsm.MinInSync && slices.ContainsFunc(config.Members, func(m chunk.Member) bool {
		seen := o.chunkservers[m.Chunkserver]
		return m.State != chunk.InSync && !suspected(m.Chunkserver) && seen.standing != failed && seen.holds(config.ID) && !seen.resting && !o.apart(config.Primary, m.Chunkserver)
	})
}

// short reports whether writes wait for another copy, as too few members in sync are there that
// reach the primary.
func (o *outlook) short(config chunk.Copyset) bool {
	there := 0
	for _, m := range config.Members {
		there += count(m.State == chunk.InSync && o.chunkservers[m.Chunkserver].standing != failed && !o.severed(config.Primary, m.Chunkserver))
	}
	return there < fsm.MinInSync
}

// mend returns what a member is next. One that is out, is there and has room is
// brought up to date, and is in sync when the primary says so.
func (o *outlook) mend(config chunk.Copyset, m chunk.Member) chunk.Member {
	seen := o.chunkservers[m.Chunkserver]
	room := seen.holds(config.ID) || m.State == chunk.Syncing && seen.squeezes(config.ID) && o.short(config)
	there := seen.standing == present && room && !o.apart(config.Primary, m.Chunkserver)
	rests := seen.resting || o.refuses(m.Chunkserver, config.ID) && !o.short(config)
	switch {
	case seen.standing == failed:
		m.State = chunk.Out
	case m.State == chunk.Syncing && (!room || o.lags(config, m.Chunkserver)):
		m.State = chunk.Out
	case m.State == chunk.Syncing && there && seen.incarnation != m.Incarnation:
		m.Incarnation = seen.incarnation
	case m.State == chunk.Syncing && there && o.synced(config, m.Chunkserver):
		m.State = chunk.InSync
	case m.State == chunk.Out && there && !rests && !o.spares(config, m.Chunkserver):
		m.State, m.Incarnation = chunk.Syncing, seen.incarnation
	}
	return m
}

// relieve has members in sync be out that are full, that lag, or that the primary
// can't reach. If the others don't suffice, it would be no use: a primary can't begin before
// it has heard what they have. But when it has not reached them for as long as one may be
// away, it goes on alone if there is somebody whom it can bring up to date then. Nothing is
// acknowledged before that is done.
func (o *outlook) relieve(config *chunk.Copyset) (parted bool) {
	hampers := func(m chunk.Member) bool {
		return o.chunkservers[m.Chunkserver].full || o.lags(*config, m.Chunkserver) || o.apart(config.Primary, m.Chunkserver)
	}
	if !o.suffice(slices.DeleteFunc(InSync(*config), hampers)) {
		hampers = func(m chunk.Member) bool { return o.severed(config.Primary, m.Chunkserver) }
		parted = slices.ContainsFunc(InSync(*config), hampers) && slices.ContainsFunc(config.Members, func(m chunk.Member) bool {
			return m.State == chunk.Syncing && o.chunkservers[m.Chunkserver].standing == present && !o.apart(config.Primary, m.Chunkserver)
		})
		if !parted {
			return false
		}
	}
	for i := range config.Members {
		if m := &config.Members[i]; m.State == chunk.InSync && hampers(*m) {
			m.State = chunk.Out
		}
	}
	return parted
}

// suffice reports whether some members could go on alone: one of them reaches enough of them.
func (o *outlook) suffice(members []chunk.Member) bool {
	return slices.ContainsFunc(members, func(primary chunk.Member) bool {
		reached := 0
		for _, m := range members {
			reached += count(m == primary || !o.apart(primary.Chunkserver, m.Chunkserver))
		}
		return reached >= fsm.MinInSync
	})
}

// apart reports whether two chunkservers can't reach each other, though both are there.
func (o *outlook) apart(a, b chunk.ChunkserverID) bool {
	at, bt := o.chunkservers[a], o.chunkservers[b]
	return at.standing == present && bt.standing == present && (slices.Contains(at.misses, b) || slices.Contains(bt.misses, a))
}

// parted tells from whom chunkservers are apart.
func (o *outlook) parted() map[chunk.ChunkserverID][]chunk.ChunkserverID {
	parted := make(map[chunk.ChunkserverID][]chunk.ChunkserverID)
	for a, seen := range o.chunkservers {
		for _, b := range seen.misses {
			if o.apart(a, b) {
				parted[a], parted[b] = append(parted[a], b), append(parted[b], a)
			}
		}
	}
	for id, others := range parted {
		slices.Sort(others)
		parted[id] = slices.Compact(others) // both may miss each other
	}
	return parted
}

// severed reports whether two chunkservers have been apart for long.
func (o *outlook) severed(a, b chunk.ChunkserverID) bool {
	return o.apart(a, b) && (slices.Contains(o.chunkservers[a].severed, b) || slices.Contains(o.chunkservers[b].severed, a))
}

// missing is how many members a chunkserver is apart from. One in sync counts more than all
// others.
func (o *outlook) missing(config chunk.Copyset, id chunk.ChunkserverID) (n int) {
	for _, m := range config.Members {
		switch {
		case !o.apart(m.Chunkserver, id):
		case m.State == chunk.InSync:
			n += len(config.Members)
		default:
			n++
		}
	}
	return n
}

// successor returns the next primary, or 0 if nobody can be it. Any member in sync
// will do: it learns from the others what it lacks. So it is one that misses fewest of
// them: the present one, if it is in sync. Otherwise it is the first member, so that
// primaries are spread as copysets are. If that can't be, the search begins at a
// member that depends on the copyset, so that the others share the work of one that
// fails.
func (o *outlook) successor(config chunk.Copyset) (next chunk.ChunkserverID) {
	var able []chunk.ChunkserverID
	if p := config.Member(config.Primary); p != nil && p.State == chunk.InSync {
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
		if n := o.missing(config, id); n < least {
			next, least = id, n
		}
		if least == 0 {
			break
		}
	}
	return next
}

// lags reports whether a member keeps the primary of the present epoch waiting.
func (o *outlook) lags(config chunk.Copyset, id chunk.ChunkserverID) bool {
	r := o.reports[config.ID]
	return r.Epoch == config.Epoch && slices.Contains(r.Lagging, id)
}

// synced reports whether a member has everything, and the primary of the present
// epoch acknowledges nothing without it any more.
func (o *outlook) synced(config chunk.Copyset, id chunk.ChunkserverID) bool {
	r := o.reports[config.ID]
	return r.Epoch == config.Epoch && slices.Contains(r.Synced, id)
}

// InSync returns the members in sync.
func InSync(config chunk.Copyset) []chunk.Member {
	return slices.DeleteFunc(slices.Clone(config.Members), func(m chunk.Member) bool { return m.State != chunk.InSync })
}

// whole is how many members are in sync.
func whole(config chunk.Copyset) (n int) {
	for _, m := range config.Members {
		n += count(m.State == chunk.InSync)
	}
	return n
}
