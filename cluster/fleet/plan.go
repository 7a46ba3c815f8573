package fleet

import (
	"cmp"
	"maps"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// maxJoining bounds how many copysets a chunkserver joins at a time, so that
// some are moved soon, and its disk has time for those who wait for it.
const maxJoining = 4

// plan returns the next configurations of those copysets of a pool that need one,
// and how many others have too few copies and can only wait. Failures come first
// (see decide). Copysets that are at rest are arranged: each is to have all its
// members, on chunkservers that stay, in equal shares. What is to be done follows
// from nothing but the present configurations and the outlook, so that any leader
// goes on where another one stopped; and as every move makes shares more equal,
// there is an end.
func (o *outlook) plan(configs []chunk.Copyset) (changes []chunk.Copyset, waiting int) {
	var resting, short []chunk.Copyset
	for _, config := range configs {
		next, ok := o.decide(config)
		switch {
		case ok:
			changes = append(changes, next)
		case whole(next) < least(config):
			short = append(short, config)
		case o.rests(config):
			resting = append(resting, config)
		}
	}
	p := o.measure(configs)
	for _, config := range short {
		if next, ok := p.part(config); ok {
			changes = append(changes, next)
		} else {
			waiting++
		}
	}
	for _, config := range resting {
		next, ok := p.arrange(config)
		if !ok && p.short(config) {
			next, ok = p.squeeze(config)
		}
		if ok {
			changes = append(changes, next)
		}
	}
	if len(changes) == 0 && len(resting) == len(configs) {
		changes = o.turn(configs)
	}
	for i := range changes {
		changes[i].Epoch++
	}
	return changes, waiting
}

// rests reports whether nothing is going on in a copyset: those in sync are there,
// and nobody is being brought up to date.
func (o *outlook) rests(config chunk.Copyset) bool {
	return !slices.ContainsFunc(config.Members, func(m chunk.Member) bool {
		return m.State == chunk.Syncing || m.State == chunk.InSync && o.chunkservers[m.Chunkserver].standing != present
	})
}

// welcomes reports whether a chunkserver may get copies.
func (s sighting) welcomes() bool {
	return s.standing == present && !s.full && !s.draining && !s.resting
}

// placement is who has how many copies, and is changed as moves are planned.
type placement struct {
	*outlook
	share   map[chunk.ChunkserverID]int // copysets that it is a member of, but for those that it is to leave
	joining map[chunk.ChunkserverID]int // copysets that it is being brought up to date in
	leaving map[chunk.CopysetID][]chunk.ChunkserverID
	ready   bool // every copyset has all its copies: some may be moved for mere balance
}

func (o *outlook) measure(configs []chunk.Copyset) *placement {
	p := &placement{
		outlook: o, share: make(map[chunk.ChunkserverID]int), joining: make(map[chunk.ChunkserverID]int),
		leaving: make(map[chunk.CopysetID][]chunk.ChunkserverID), ready: true,
	}
	for _, config := range configs {
		for _, m := range config.Members {
			p.share[m.Chunkserver]++
			if m.State == chunk.Syncing {
				p.joining[m.Chunkserver]++
			}
		}
		p.ready = p.ready && whole(config) >= p.copies
	}
	// Members leave copysets at rest now, so these come last. They must see the shares on which their
	// move was planned, or the member that has just come would leave again.
	for _, resting := range []bool{false, true} {
		for _, config := range configs {
			if len(config.Members) <= p.copies || o.rests(config) != resting {
				continue
			}
			p.leaving[config.ID] = p.surplus(config)
			for _, id := range p.leaving[config.ID] {
				p.share[id]--
			}
		}
	}
	return p
}

// surplus are the members that a copyset does not need, if those that are being
// brought up to date will be: all that are out, and then those who have most.
func (p *placement) surplus(config chunk.Copyset) (surplus []chunk.ChunkserverID) {
	var staying []chunk.Member
	for _, m := range config.Members {
		if m.State != chunk.Out {
			staying = append(staying, m)
		}
	}
	if len(staying) < p.copies {
		return nil
	}
	for _, m := range config.Members {
		if m.State == chunk.Out {
			surplus = append(surplus, m.Chunkserver)
		}
	}
	for len(staying) > p.copies {
		first := slices.MaxFunc(staying, func(a, b chunk.Member) int {
			return slices.Compare(p.dispensable(config, staying, a), p.dispensable(config, staying, b))
		})
		surplus = append(surplus, first.Chunkserver)
		staying = without(staying, []chunk.ChunkserverID{first.Chunkserver})
	}
	return surplus
}

// dispensable tells which members leave first, by the first number that differs: those
// that are in sync, and on chunkservers that are to leave, or are full, or have much in
// common with others, or have most copies; and rather others than the primary.
func (p *placement) dispensable(config chunk.Copyset, staying []chunk.Member, m chunk.Member) []int {
	seen := p.chunkservers[m.Chunkserver]
	return []int{
		count(m.State == chunk.InSync), count(seen.draining), count(seen.full),
		p.common(m.Chunkserver, staying), p.share[m.Chunkserver], count(m.Chunkserver != config.Primary),
	}
}

// arrange tells the next step of a copyset at rest: members that it has too many
// leave; it gets one that it lacks; one that stays away is replaced, or one that had
// better be elsewhere (see move). A member in sync leaves only when the other one is in
// sync, and one that is out only when there are two.
func (p *placement) arrange(config chunk.Copyset) (next chunk.Copyset, ok bool) {
	if surplus := p.leaving[config.ID]; len(surplus) > 0 {
		return p.leave(config, surplus), true
	}
	if len(config.Members) < p.copies {
		return p.fill(config)
	}
	for _, m := range config.Members {
		if m.State != chunk.Out {
			continue
		}
		if seen := p.chunkservers[m.Chunkserver]; seen.away || seen.draining || !seen.holds(config.ID) && p.hasRoomFor(config, m.Chunkserver, !seen.full) {
			if whole(config) < fsm.MinInSync {
				return p.fill(config) // if the only copy in sync fails, this one may be the best that is left
			}
			return p.fill(config, m.Chunkserver)
		}
	}
	if whole(config) != p.copies {
		return next, false // somebody is expected to be back
	}
	move, ok := p.move(config)
	if !ok {
		return next, false
	}
	p.share[move.from]--
	return p.join(config, move.to), true
}

// hasRoomFor reports whether somebody has room for the copy that a member has too little for;
// plenty, unless the member's disk is full. Others might only find the same out, and pass it on again.
func (p *placement) hasRoomFor(config chunk.Copyset, id chunk.ChunkserverID, plenty bool) bool {
	to, ok := p.newcomer(config, id)
	return ok && (p.chunkservers[to].roomy || !plenty) && !p.refuses(to, config.ID)
}

// part has a copyset go on without members in sync that stay away, though too few
// are left, and has somebody else brought up to date. Nothing was acknowledged
// without any of them, so one copy is as good as two; and nothing will be before
// there are two again.
func (p *placement) part(config chunk.Copyset) (next chunk.Copyset, ok bool) {
	for _, m := range InSync(config) {
		if seen := p.chunkservers[m.Chunkserver]; !seen.away && seen.standing != present {
			return next, false
		}
	}
	next, _ = p.decide(config)
	if p.chunkservers[next.Primary].standing != present {
		return next, false
	}
	for _, m := range next.Members {
		if m.State == chunk.Syncing && p.chunkservers[m.Chunkserver].standing == present {
			return next, true
		}
	}
	var out []chunk.ChunkserverID
	for _, m := range next.Members {
		if m.State == chunk.Out {
			out = append(out, m.Chunkserver)
		}
	}
	newcomer, ok := p.newcomer(config, out...)
	if !ok {
		return p.squeeze(next)
	}
	next.Members = append(next.Members, p.admit(newcomer))
	return next, true
}

// squeeze has a member that is out be brought up to date though there is little room for it, as
// writes wait for another copy. Any other that is out is kept: it may be the best that is left.
func (p *placement) squeeze(config chunk.Copyset) (next chunk.Copyset, ok bool) {
	next = config
	next.Members = slices.Clone(config.Members)
	for i := range next.Members {
		m := &next.Members[i]
		seen := p.chunkservers[m.Chunkserver]
		if m.State == chunk.Out && seen.standing == present && seen.squeezes(config.ID) && !seen.resting && !p.apart(config.Primary, m.Chunkserver) && !p.spares(config, m.Chunkserver) {
			m.State, m.Incarnation = chunk.Syncing, seen.incarnation
			return next, true
		}
	}
	return config, false
}

// fill has somebody join a copyset that lacks a copy, in place of some that are out.
func (p *placement) fill(config chunk.Copyset, instead ...chunk.ChunkserverID) (next chunk.Copyset, ok bool) {
	newcomer, ok := p.newcomer(config, instead...)
	if !ok {
		return next, false
	}
	return p.join(config, newcomer, instead...), true
}

// join has a chunkserver become a member, in place of some that are out.
func (p *placement) join(config chunk.Copyset, newcomer chunk.ChunkserverID, instead ...chunk.ChunkserverID) chunk.Copyset {
	for _, id := range instead {
		p.share[id]--
	}
	config.Members = append(without(config.Members, instead), p.admit(newcomer))
	return config
}

// admit is a chunkserver as a new member.
func (p *placement) admit(newcomer chunk.ChunkserverID) chunk.Member {
	p.share[newcomer]++
	p.joining[newcomer]++
	return chunk.Member{Chunkserver: newcomer, Incarnation: p.chunkservers[newcomer].incarnation, State: chunk.Syncing}
}

// leave has members leave.
func (p *placement) leave(config chunk.Copyset, surplus []chunk.ChunkserverID) chunk.Copyset {
	staying := config
	staying.Members = slices.Clone(config.Members)
	for _, id := range surplus {
		staying.Member(id).State = chunk.Out
	}
	config.Primary = p.successor(staying)
	config.Members = without(config.Members, surplus)
	return config
}

// without returns the members that are not among chunkservers.
func without(members []chunk.Member, ids []chunk.ChunkserverID) []chunk.Member {
	return slices.DeleteFunc(slices.Clone(members), func(m chunk.Member) bool { return slices.Contains(ids, m.Chunkserver) })
}

// turn gives copysets another primary, so that the work is shared more equally. It
// finds a chain of copysets from a chunkserver that is the primary of many to one
// that is the primary of at least two less: each hands one on to the next. A slow one
// gets none, as it would soon have to give it away again.
func (o *outlook) turn(configs []chunk.Copyset) []chunk.Copyset {
	led := make(map[chunk.ChunkserverID][]chunk.Copyset)
	for _, config := range configs {
		led[config.Primary] = append(led[config.Primary], config)
	}
	most := slices.SortedFunc(maps.Keys(led), func(a, b chunk.ChunkserverID) int {
		return cmp.Or(len(led[b])-len(led[a]), cmp.Compare(a, b))
	})
	for _, first := range most {
		reached := map[chunk.ChunkserverID]chunk.Copyset{first: {}} // and the copyset that each would get
		for queue := []chunk.ChunkserverID{first}; len(queue) > 0; queue = queue[1:] {
			at := queue[0]
			if len(led[at]) <= len(led[first])-2 {
				return chain(reached, first, at)
			}
			for _, config := range led[at] {
				for _, m := range InSync(config) {
					seen := o.chunkservers[m.Chunkserver]
					if _, known := reached[m.Chunkserver]; known || !seen.welcomes() || seen.slow || o.missing(config, m.Chunkserver) > 0 {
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

// chain returns the copysets that are handed on from first to last.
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
