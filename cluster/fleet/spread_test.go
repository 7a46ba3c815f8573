package fleet

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// uneven is a cluster whose first machine has three chunkservers, and two others one
// each.
func uneven() (sessions map[chunk.ChunkserverID]*Session, o *outlook) {
	sessions, o = make(map[chunk.ChunkserverID]*Session), &outlook{copies: copies, chunkservers: make(map[chunk.ChunkserverID]serverStatus)}
	for i, host := range []string{"a", "a", "a", "b", "c"} {
		id, process := chunk.ChunkserverID(i+1), chunk.Incarnation(100*(i+1))
		sessions[id] = &Session{Chunkserver: fsm.Chunkserver{ID: id, Incarnation: process}, Said: wire.Register{Host: host}}
		o.chunkservers[id] = serverStatus{standing: present, incarnation: process, space: ample, host: host}
	}
	return sessions, o
}

// checkUneven makes sure that each machine has a copy of everything, and the
// chunkservers of the first one share them.
func checkUneven(t *testing.T, pool []chunk.Copyset) {
	t.Helper()
	members, primaries := make(map[chunk.ChunkserverID]int), make(map[chunk.ChunkserverID]int)
	for _, config := range pool {
		primaries[config.Primary]++
		for _, m := range config.Members {
			members[m.Chunkserver]++
		}
	}
	first := map[chunk.ChunkserverID]int{1: members[1], 2: members[2], 3: members[3]}
	if members[4] != poolSize || members[5] != poolSize || spread(first) > 1 || spread(primaries) > 1 {
		t.Errorf("members %v, primaries %v", members, primaries)
	}
}

func TestNewPoolIsSpreadOverMachines(t *testing.T) {
	t.Parallel()
	sessions, o := uneven()
	pool := place(sessions)
	checkUneven(t, pool)
	if moved, turned := o.rest(pool); moved+turned > 0 {
		t.Errorf("then %d copies were moved, and %d copysets got another primary", moved, turned)
	}
}

func TestNewPoolWaitsForOtherMachines(t *testing.T) {
	t.Parallel()
	sessions, _ := uneven()
	now := time.Now()
	for _, s := range sessions {
		s.since = now.Add(-time.Minute)
	}
	enough := func(gather time.Duration) error {
		f := among(sessions)
		f.cfg.Gather = gather
		return f.checkEnoughServers(now)
	}
	if err := enough(time.Hour); err != nil {
		t.Errorf("with three machines: %v", err)
	}
	delete(sessions, 4)
	if err := enough(time.Hour); err == nil {
		t.Error("does not wait for a third machine")
	}
	if err := enough(time.Second); err != nil {
		t.Errorf("after a while: %v", err)
	}
	delete(sessions, 1)
	delete(sessions, 2)
	if err := enough(0); err == nil {
		t.Error("two chunkservers are enough")
	}
}

// A cluster that knew nothing of machines moves what must be moved, once it knows where
// all its chunkservers are.
func TestCopiesThatShareAMachineAreParted(t *testing.T) {
	t.Parallel()
	pool := place(registered(5))
	_, o := uneven()
	last := o.chunkservers[5]
	o.chunkservers[5] = serverStatus{standing: present, incarnation: last.incarnation, space: ample} // an older version
	if moved, _ := o.rest(pool); moved > 0 {
		t.Errorf("%d copies were moved before all had told their machines", moved)
	}
	lost := serverStatus{standing: away}
	o.chunkservers[5], o.chunkservers[6] = last, lost // it will never tell
	want := 2 * poolSize
	for _, config := range pool {
		for _, m := range config.Members {
			if m.Chunkserver > 3 {
				want--
			}
		}
	}
	if moved, _ := o.rest(pool); moved < want || moved > want+4 { // some even out shares
		t.Errorf("%d copies were moved, want about %d", moved, want)
	}
	checkUneven(t, pool)

	// One that has told nothing joins: it gets a share, but nothing that was parted comes together.
	o.chunkservers[6] = serverStatus{standing: present, incarnation: 600, space: ample}
	o.rest(pool)
	for _, config := range pool {
		m := config.Members
		if o.together(m[0].Chunkserver, m[1].Chunkserver, m[2].Chunkserver) > 0 {
			t.Errorf("members share a machine again: %+v", config)
		}
	}
}

func TestCopiesStayTogetherWhereOthersLackRoom(t *testing.T) {
	t.Parallel()
	pool := place(registered(5))
	_, o := uneven()
	for _, id := range []chunk.ChunkserverID{4, 5} {
		n := o.chunkservers[id]
		n.space = tight
		o.chunkservers[id] = n
	}
	if moved, _ := o.rest(pool); moved > 0 {
		t.Errorf("%d copies were moved", moved)
	}
}

// Zones count before machines, when all chunkservers have one.
func TestZones(t *testing.T) {
	t.Parallel()
	o := &outlook{copies: copies, chunkservers: make(map[chunk.ChunkserverID]serverStatus)}
	for i, at := range []string{"ax", "ay", "az", "bu", "cv"} {
		o.chunkservers[chunk.ChunkserverID(i+1)] = serverStatus{standing: present, incarnation: chunk.Incarnation(100 * (i + 1)), space: ample, host: at[1:], zone: at[:1]}
	}
	third := o.chunkservers[3]
	without := third
	without.zone = ""
	o.chunkservers[3] = without
	pool := place(registered(5))
	if moved, _ := o.rest(pool); moved > 0 {
		t.Errorf("%d copies were moved before all had a zone", moved)
	}
	o.chunkservers[3] = third
	o.rest(pool)
	checkUneven(t, pool)
}

// checkSpread makes sure that no copyset could have less in common on the chunkservers
// that there are, and that shares are as equal as that allows.
func (p *park) checkSpread(shares map[chunk.ChunkserverID]int) {
	p.t.Helper()
	o := outlook{copies: copies, chunkservers: make(map[chunk.ChunkserverID]serverStatus)}
	for id, n := range p.chunkservers {
		o.chunkservers[id] = *n
	}
	ids := slices.Collect(maps.Keys(shares))
	least := 1 << 30
	for i, a := range ids {
		for j, b := range ids[:i] {
			for _, c := range ids[:j] {
				least = min(least, o.together(a, b, c))
			}
		}
	}
	for _, config := range p.sets {
		m := config.Members
		if got := o.together(m[0].Chunkserver, m[1].Chunkserver, m[2].Chunkserver); got > least {
			p.t.Fatalf("members have %d in common, and could have %d: %+v of %s", got, least, config, p.describe())
		}
	}
	for _, from := range ids {
		if gap := shares[from] - o.relief(p.sets, shares, from); gap > 2 {
			p.t.Errorf("chunkserver %d has %d copies more than one that could take some: %v of %s", from, gap, shares, p.describe())
		}
	}
}

// relief is the least share of those to whom a chunkserver could give a copy, also by way
// of others that give one of theirs, with members having no more in common.
func (o *outlook) relief(sets []chunk.Copyset, shares map[chunk.ChunkserverID]int, from chunk.ChunkserverID) int {
	least, reached := shares[from], map[chunk.ChunkserverID]bool{from: true}
	for queue := []chunk.ChunkserverID{from}; len(queue) > 0; queue = queue[1:] {
		for _, config := range sets {
			if config.Member(queue[0]) == nil {
				continue
			}
			others := without(config.Members, queue[:1])
			for to, share := range shares {
				if !reached[to] && config.Member(to) == nil && o.common(to, others) <= o.common(queue[0], others) {
					reached[to] = true
					queue = append(queue, to)
					least = min(least, share)
				}
			}
		}
	}
	return least
}

// together is what three chunkservers have in common.
func (o *outlook) together(a, b, c chunk.ChunkserverID) int {
	return o.common(a, []chunk.Member{{Chunkserver: b}, {Chunkserver: c}}) + o.common(b, []chunk.Member{{Chunkserver: c}})
}

// common returns the overlap between a chunkserver and members.
func (o *outlook) common(id chunk.ChunkserverID, members []chunk.Member) (sum int) {
	seen := o.chunkservers[id]
	for _, m := range members {
		if other := o.chunkservers[m.Chunkserver]; m.Chunkserver != id {
			sum += seen.overlapWith(&other)
		}
	}
	return sum
}
