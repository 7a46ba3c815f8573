package fleet

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// planned is what changes of copysets come to: members as +3 or -3 or 3 in sync,
// and who becomes the primary.
func planned(pool, changes []chunk.Copyset) string {
	var texts []string
	for _, next := range changes {
		config := pool[next.ID]
		if next.Primary != config.Primary {
			texts = append(texts, fmt.Sprintf("%d leads", next.Primary))
		}
		for _, m := range config.Members {
			if next.Member(m.Chunkserver) == nil {
				texts = append(texts, fmt.Sprint("-", m.Chunkserver))
			}
		}
		for _, m := range next.Members {
			if before := config.Member(m.Chunkserver); before == nil {
				texts = append(texts, fmt.Sprintf("+%d %v", m.Chunkserver, m.State))
			} else if before.State != m.State {
				texts = append(texts, fmt.Sprintf("%d %v", m.Chunkserver, m.State))
			}
		}
	}
	return strings.Join(texts, ", ")
}

func TestPlan(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name         string
		config       string // see testConfig
		chunkservers string // see seen; A for away, O for overdue and D for draining, R for present without much room
		want         string
	}{
		{"all is well", "iii", "pppp", ""},
		{"one that is out failed lately", "iio", "ppfp", ""},
		{"one that is out stays away", "iio", "ppAp", "-3, +4 syncing"},
		{"a primary that is out stays away, one may be back", "iio", "apAp", ""},
		{"one that is out stays away, and no replacement is left", "iio", "ppA", ""},
		{"one that is out stays away, and the others are full", "iio", "ppAF", ""},
		{"one that is out stays away, and the others rest", "iio", "ppAr", ""},
		{"one that is out stays away, and the others are to leave", "iio", "ppAD", ""},
		{"one that is out is full", "iio", "ppFp", "-3, +4 syncing"},
		{"one of the last two failed lately", "ii", "pfp", ""},
		{"one of the last two stays away", "ii", "pAp", "2 out, +3 syncing"},
		{"one of the last two stays away, and no replacement is left", "iio", "pAA", ""},
		{"one of the last two stays away, and another one can join", "iio", "pAAp", "2 out, +4 syncing"},
		{"one of the last two stays away, and one that was out is back", "iio", "pApp", "2 out, 3 syncing"},
		{"one of the last two stays away, and one is being resynced", "iis", "pApp", "2 out"},
		{"one of the last two stays away, and the other one may be back", "ii", "aAp", ""},
		{"the last two stay away", "iio", "AApp", ""},
		{"one is left in sync, one stays away and has everything, too", "ioo", "pAOp", "+4 syncing"},
		{"one is left in sync, and another one that has everything is full", "ioo", "pFOp", "+4 syncing"},
		{"one is left in sync, and there is little room for others", "ioo", "pFc", "2 syncing"},
		{"one is left in sync, and there is no room for another one", "ioo", "pCf", ""},
		{"one of the last two stays away, and there is little room for another one", "iio", "pAc", "2 out, 3 syncing"},
		{"one of the last two stays away, and there is no room for another one", "iio", "pAC", "2 out, 3 syncing"},
		{"one is left in sync, and the others may be restarting", "ioo", "pffp", ""},
		{"one of the last two is overdue", "iio", "pOpp", "2 out, 3 syncing"},
		{"there are but two", "ii", "ppp", "+3 syncing"},
		{"a secondary is to leave", "iii", "pDpp", "+4 syncing"},
		{"the primary is to leave", "iii", "Dppp", "+4 syncing"},
		{"two are to leave", "iii", "DDpp", "+4 syncing"},
		{"two are full", "iii", "pFFp", "+4 syncing"},
		{"one is to leave, and there is no replacement", "iii", "ppD", ""},
		{"one is to leave, the other is being resynced", "iiis", "pDpp", ""},
		{"one is to leave, the other is up to date", "iiii", "pDpp", "-2"},
		{"the primary is to leave, the other is up to date", "iiii", "Dppp", "3 leads, -1"},
		{"one is to leave, another that is out may be back", "iio", "pDap", ""},
		{"one is to leave, another failed", "iiii", "pDfp", "3 out"},
		{"one too many is out", "iiio", "pppf", "-4"},
		{"one too many", "iiii", "pppp", "-2"},
		{"one too many, one of them full", "iiii", "pppF", "4 out"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			o := outlook{copies: copies, chunkservers: seen(tc.chunkservers)}
			for i, c := range tc.chunkservers {
				id := chunk.ChunkserverID(i + 1)
				switch c {
				case 'A':
					o.chunkservers[id] = serverStatus{standing: away}
				case 'O':
					o.chunkservers[id] = serverStatus{standing: overdue}
				case 'D':
					o.chunkservers[id] = serverStatus{standing: present, incarnation: 1, draining: true}
				}
			}
			pool := []chunk.Copyset{testConfig(tc.config)}
			changes, _ := o.plan(pool)
			if got := planned(pool, changes); got != tc.want {
				t.Errorf("got %q, want %q", got, tc.want)
			}
		})
	}
}

// sharing is a pool on chunkservers 1 to 3 and the outlook when the fourth has
// joined.
func sharing() ([]chunk.Copyset, *outlook) {
	pool := place(registered(3))
	o := &outlook{copies: copies, chunkservers: make(map[chunk.ChunkserverID]serverStatus)}
	for id := range chunk.ChunkserverID(4) {
		o.chunkservers[id+1] = serverStatus{standing: present, incarnation: chunk.Incarnation(100 * (id + 1)), space: ample}
	}
	return pool, o
}

func TestAFewCopiesAreMovedAtATime(t *testing.T) {
	t.Parallel()
	pool, o := sharing()
	count := func() int {
		changes, _ := o.plan(pool)
		for _, c := range changes {
			if got := planned(pool, []chunk.Copyset{c}); got != "+4 syncing" {
				t.Fatalf("planned: %s", got)
			}
		}
		return len(changes)
	}
	if n := count(); n != maxJoining {
		t.Errorf("%d copies are moved at a time, want %d", n, maxJoining)
	}
	pool[63].Members = append(pool[63].Members, chunk.Member{Chunkserver: 4, Incarnation: 400, State: chunk.Syncing})
	if n := count(); n != maxJoining-1 {
		t.Errorf("%d copies are moved besides one, want %d", n, maxJoining-1)
	}
	out := &pool[62].Members[1]
	out.State = chunk.Out
	o.chunkservers[out.Chunkserver] = serverStatus{standing: present, incarnation: out.Incarnation, trust: inBackoff}
	if n := count(); n != 0 {
		t.Errorf("%d copies are moved while one is missing", n)
	}
}

// A chunkserver that got a copy because it is about to give up others keeps it, however long those
// take.
func TestNewcomerStays(t *testing.T) {
	t.Parallel()
	o := outlook{copies: copies, chunkservers: make(map[chunk.ChunkserverID]serverStatus)}
	for i, host := range []string{"a", "b", "c", "d", "a", "e"} { // 5 takes the place of 1
		o.chunkservers[chunk.ChunkserverID(i+1)] = serverStatus{standing: present, host: host}
	}
	var pool []chunk.Copyset
	for i, ids := range [][]chunk.ChunkserverID{{2, 3, 4, 1}, {2, 1, 3, 5}, {2, 1, 3, 5}, {4, 1, 6, 5}} {
		config := chunk.Copyset{ID: chunk.CopysetID(i), Epoch: 1, Primary: ids[0]}
		for _, id := range ids {
			config.Members = append(config.Members, chunk.Member{Chunkserver: id, State: chunk.InSync})
		}
		if m := config.Member(5); m != nil {
			m.State = chunk.Syncing
		}
		pool = append(pool, config)
	}
	if changes, _ := o.plan(pool); planned(pool, changes) != "-3" {
		t.Errorf("planned: %s", planned(pool, changes))
	}
}

// A surplus member stays as the only link between the others, but no longer counts toward its drive's load. A
// replica would move there for balance, be found surplus, and move there again.
func TestSurplusThatStaysStopsBalancing(t *testing.T) {
	t.Parallel()
	o := outlook{copies: copies, chunkservers: seen("pppp")}
	o.chunkservers[1] = serverStatus{standing: present, incarnation: 1, draining: true}
	o.miss(2, 3, 4)
	o.miss(3, 4)
	if !o.measure([]chunk.Copyset{testConfig("iiii")}).degraded[""] {
		t.Error("the class is still rebalanced")
	}
}

// joined is how many members a copyset has that it did not have before.
func joined(before, next chunk.Copyset) (n int) {
	for _, m := range next.Members {
		if before.Member(m.Chunkserver) == nil {
			n++
		}
	}
	return n
}

// rest carries out what is planned, as if all was copied at once, until nothing is, and
// counts the copies that were moved and the copysets that got another primary.
func (o *outlook) rest(pool []chunk.Copyset) (moved, turned int) {
	for {
		o.reports = make(map[chunk.CopysetID]wire.Report)
		for _, config := range pool {
			r := wire.Report{Epoch: config.Epoch}
			for _, m := range config.Members {
				if m.State == chunk.Syncing {
					r.Synced = append(r.Synced, m.Chunkserver)
				}
			}
			o.reports[config.ID] = r
		}
		changes, _ := o.plan(pool)
		if len(changes) == 0 {
			return moved, turned
		}
		for _, c := range changes {
			before := pool[c.ID]
			if c.Primary != before.Primary {
				turned++
			}
			moved += joined(before, c)
			pool[c.ID] = c
		}
	}
}

func TestNoMoreIsMovedThanMustBe(t *testing.T) {
	t.Parallel()
	pool, o := sharing()
	moved, turned := o.rest(pool)
	if want := copies * poolSize / 4; moved != want {
		t.Errorf("%d copies were moved, want %d", moved, want)
	}
	if turned > poolSize/2 {
		t.Errorf("%d copysets got another primary", turned)
	}
}

// Where two chunkservers can't reach each other, another one leads what they share,
// and nothing else is done about it, however unequal that is.
func TestOthersLeadWhatIsApart(t *testing.T) {
	t.Parallel()
	pool, o := sharing()
	delete(o.chunkservers, 4)
	o.miss(1, 2)
	for passes := 0; ; passes++ {
		changes, _ := o.plan(pool)
		if len(changes) == 0 {
			break
		}
		if passes > 1 {
			t.Fatalf("planned in pass %d: %s", passes, planned(pool, changes))
		}
		for _, c := range changes {
			pool[c.ID] = c
		}
	}
	for _, config := range pool {
		if config.Primary != 3 || len(InSync(config)) != copies {
			t.Errorf("in the end: %+v", config)
		}
	}
}

func TestWhoCantReachThePrimaryDoesNotJoin(t *testing.T) {
	t.Parallel()
	pool, o := sharing()
	o.miss(4, 1, 2)
	changes, _ := o.plan(pool)
	if len(changes) != maxJoining || slices.ContainsFunc(changes, func(c chunk.Copyset) bool { return c.Primary != 3 }) {
		t.Errorf("planned: %+v", changes)
	}
}

func TestCopiesAreNotMovedToWhereThereIsLittleRoom(t *testing.T) {
	t.Parallel()
	pool, o := sharing()
	o.chunkservers[4] = serverStatus{standing: present, incarnation: 400}
	if changes, _ := o.plan(pool); len(changes) != 0 {
		t.Errorf("planned: %+v", changes)
	}
	o.chunkservers[1] = serverStatus{standing: present, incarnation: 100, draining: true}
	if changes, _ := o.plan(pool); len(changes) != maxJoining {
		t.Errorf("planned for one that is to leave: %+v", changes)
	}
}

func TestPrimariesAreSharedByChains(t *testing.T) {
	t.Parallel()
	// 1 leads four copysets, but has none in common with 4, which leads none.
	led := func(id chunk.CopysetID, ids ...chunk.ChunkserverID) chunk.Copyset {
		config := chunk.Copyset{ID: id, Epoch: 1, Primary: ids[0]}
		for _, n := range ids {
			config.Members = append(config.Members, chunk.Member{Chunkserver: n, Incarnation: chunk.Incarnation(100 * n), State: chunk.InSync})
		}
		return config
	}
	pool := []chunk.Copyset{led(0, 1, 2, 3), led(1, 1, 2, 3), led(2, 2, 3, 4), led(3, 3, 2, 4)}
	_, o := sharing()
	for id, n := range o.chunkservers {
		n.space = tight // nothing is moved
		o.chunkservers[id] = n
	}
	changes, _ := o.plan(pool)
	if got := planned(pool, changes); got != "4 leads, 2 leads" || changes[0].ID != 2 || changes[1].ID != 0 {
		t.Errorf("planned: %s", got)
	}
	pool[1].Members = append(pool[1].Members, chunk.Member{Chunkserver: 4, Incarnation: 400, State: chunk.Syncing})
	if changes, _ := o.plan(pool); len(changes) != 0 {
		t.Errorf("planned while something else goes on: %s", planned(pool, changes))
	}
	pool[1].Members = pool[1].Members[:3]
	o.chunkservers[4] = serverStatus{standing: present, incarnation: 400, draining: true}
	if got := planned(pool, o.balancePrimaries(pool)); got != "" {
		t.Errorf("planned for one that is to leave: %s", got)
	}
	o.chunkservers[4] = serverStatus{standing: present, incarnation: 400, trust: laggedOften}
	if got := planned(pool, o.balancePrimaries(pool)); got != "" {
		t.Errorf("planned for one that is slow: %s", got)
	}
}

// park is a cluster in TestRandomClusters: what its chunkservers are like, and
// which copysets they have. Data is not kept: who is in sync is for
// TestRandomFailures.
type park struct {
	t            *testing.T
	rng          *rand.Rand
	state        *fsm.FSM
	pool         string
	chunkservers map[chunk.ChunkserverID]*serverStatus
	sets         []chunk.Copyset
	moves        int // members that joined
	turns        int
	parts        int // steps in which the last two in sync were parted
}

// TestRandomClusters has chunkservers of clusters of any size fail, return, fill
// up, be drained and join at random. Whatever is planned is taken by the state.
// When that ends, every copyset gets three copies in sync on chunkservers that
// stay, as far apart as can be, in equal shares, and then nothing is planned any more.
func TestRandomClusters(t *testing.T) {
	t.Parallel()
	seed := *seedFlag
	t.Logf("-seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	state, err := fsm.Open(filepath.Join(t.TempDir(), "fsm.db"))
	if err != nil {
		t.Fatal(err)
	}
	defer state.Close()
	moves, turns, parts := 0, 0, 0
	for round := range 25 {
		p := newPark(t, rng, state, round)
		for range 40 {
			p.happen()
			p.pass(0.7)
		}
		p.settle()
		p.check()
		moves, turns, parts = moves+p.moves, turns+p.turns, parts+p.parts
	}
	t.Logf("%d moves, %d turns, %d parts", moves, turns, parts)
	if moves < 500 || turns < 100 || parts < 20 {
		t.Errorf("%d moves, %d turns, %d parts: the test tries nothing", moves, turns, parts)
	}
}

func newPark(t *testing.T, rng *rand.Rand, state *fsm.FSM, round int) *park {
	p := &park{t: t, rng: rng, state: state, pool: fmt.Sprint("p", round), chunkservers: make(map[chunk.ChunkserverID]*serverStatus)}
	machines, zones := 1+rng.IntN(6), rng.IntN(4)
	for i := range byte(3 + rng.IntN(10)) {
		p.do(fsm.RegisterChunkserver{Store: uuid.NewSHA1(uuid.Nil, []byte{i}), Address: "n"})
		machine := rng.IntN(machines)
		n := &serverStatus{standing: present, incarnation: 1, space: ample, host: fmt.Sprint("m", machine)}
		if zones > 0 {
			n.zone = fmt.Sprint("z", machine%zones)
		}
		p.chunkservers[chunk.ChunkserverID(i+1)] = n
	}
	first := 3 + rng.IntN(len(p.chunkservers)-2) // the others join at once
	p.sets = place(registered(first))[:16<<rng.IntN(2)]
	for i := range p.sets {
		for j := range p.sets[i].Members {
			p.sets[i].Members[j].Incarnation = 1
		}
	}
	p.do(fsm.CreatePool{Name: p.pool, Copysets: p.sets})
	return p
}

func (p *park) do(command fsm.Command) {
	p.t.Helper()
	if err := p.state.Apply([]fsm.LogEntry{{Index: p.state.Applied() + 1, Data: fsm.Encode(command, fsm.Format)}})[0].Err; err != nil {
		p.t.Fatalf("refused: %v\nof %+v\nfrom %+v\nto %+v", err, p.chunkservers, p.sets, command)
	}
}

// happen changes a chunkserver.
func (p *park) happen() {
	i, all := p.rng.IntN(len(p.chunkservers)), len(p.chunkservers)
	n := p.chunkservers[chunk.ChunkserverID(1+i)]
	switch p.rng.IntN(8) {
	case 0:
		n.standing = absent
	case 1:
		n.standing = failed
	case 2:
		n.standing = away
	case 3:
		n.incarnation++
		n.standing = present
	case 4:
		n.space = either(n.space == full, ample, full)
	case 5:
		n.draining = !n.draining
	case 6:
		n.links = map[chunk.ChunkserverID]partition{chunk.ChunkserverID(1 + (i+1+p.rng.IntN(all-1))%all): parted} // not itself
	default:
		n.standing, n.links = present, nil
	}
}

// pass is one of a leader, after which members have been resynced with
// a chance. It returns what was planned.
func (p *park) pass(chance float64) (changes []chunk.Copyset) {
	o := outlook{copies: copies, chunkservers: make(map[chunk.ChunkserverID]serverStatus), reports: make(map[chunk.CopysetID]wire.Report)}
	for id, n := range p.chunkservers {
		o.chunkservers[id] = *n
	}
	for _, config := range p.sets {
		r := wire.Report{Copyset: config.ID, Epoch: config.Epoch}
		for _, m := range config.Members {
			n := p.chunkservers[m.Chunkserver]
			if m.State == chunk.Syncing && n.standing == present && n.incarnation == m.Incarnation && p.rng.Float64() < chance {
				r.Synced = append(r.Synced, m.Chunkserver)
			}
		}
		o.reports[config.ID] = r
	}
	changes, _ = o.plan(p.sets)
	if len(changes) > 0 {
		p.do(fsm.Reconfigure{Pool: p.pool, Copysets: changes})
		for _, config := range changes {
			if config.Primary != p.sets[config.ID].Primary {
				p.turns++
			}
			p.moves += joined(p.sets[config.ID], config)
			before := InSync(p.sets[config.ID])
			for _, m := range before {
				if next := config.Member(m.Chunkserver); len(InSync(config)) < min(len(before), copies) && (next == nil || next.State != chunk.InSync) &&
					p.chunkservers[m.Chunkserver].standing == present && p.chunkservers[m.Chunkserver].space < full && !o.partitioned(config.Primary, m.Chunkserver) && !o.partitioned(p.sets[config.ID].Primary, m.Chunkserver) {
					p.t.Fatalf("chunkserver %d left too early: %+v after %+v", m.Chunkserver, config, p.sets[config.ID])
				}
			}
			if len(InSync(config)) < min(len(before), fsm.MinInSync) {
				p.parts++
				for _, m := range before {
					if config.Member(m.Chunkserver).State != chunk.InSync && p.chunkservers[m.Chunkserver].standing != away {
						p.t.Fatalf("too few in sync: %+v after %+v", config, p.sets[config.ID])
					}
				}
			}
			p.sets[config.ID] = config
		}
	}
	return changes
}

// settle ends all trouble but that of chunkservers that are gone permanently, to
// leave or full, of which at least three others are left, and has the leader work
// until it has nothing to do.
func (p *park) settle() {
	good := 0
	for _, n := range p.chunkservers {
		n.standing, n.links = present, nil
	}
	// One of a copyset's last two members must be back before it can leave.
	p.rest()
	for _, id := range p.rng.Perm(len(p.chunkservers)) {
		n := p.chunkservers[chunk.ChunkserverID(id+1)]
		if good < copies {
			n.space, n.draining = ample, false
		}
		if n.space < full && !n.draining {
			good++
		}
	}
	p.rest()
	lost := p.rng.IntN(min(good-copies, copies-1) + 1) // at once, of which no copyset has all members
	for id := range len(p.chunkservers) {              // in order, so that a seed tells all
		if n := p.chunkservers[chunk.ChunkserverID(id+1)]; lost > 0 && n.space < full && !n.draining {
			n.standing = away
			lost--
		}
	}
	p.rest()
}

// rest has the leader work until it has nothing to do.
func (p *park) rest() {
	p.t.Helper()
	for passes := 0; len(p.pass(1)) > 0; passes++ {
		if passes > 200 {
			p.t.Fatalf("there is no end: %s in %+v", p.describe(), p.sets)
		}
	}
}

// check makes sure that all is as it should be in the end.
func (p *park) check() {
	p.t.Helper()
	members, primaries := make(map[chunk.ChunkserverID]int), make(map[chunk.ChunkserverID]int)
	for id, n := range p.chunkservers {
		if n.mayReceive() {
			members[id], primaries[id] = 0, 0
		}
	}
	for i, config := range p.sets {
		hosts := make(map[string]bool)
		for _, m := range InSync(config) {
			hosts[p.chunkservers[m.Chunkserver].host] = true
		}
		config.Members = slices.DeleteFunc(slices.Clone(config.Members), func(m chunk.Member) bool { // listed only for its machine
			return m.State == chunk.Out && len(hosts) < copies && !hosts[p.chunkservers[m.Chunkserver].host]
		})
		p.sets[i] = config
		if len(config.Members) != copies || len(InSync(config)) != copies {
			p.t.Fatalf("copies are missing, or too many, in %+v of %s", config, p.describe())
		}
		for _, m := range config.Members {
			if p.chunkservers[m.Chunkserver].space == full && len(hosts) == redundant {
				return // it stays for the second machine, so neither spread nor shares can be ideal
			}
			if !p.chunkservers[m.Chunkserver].mayReceive() {
				p.t.Fatalf("chunkserver %d has not been left by %+v, of %s", m.Chunkserver, config, p.describe())
			}
			members[m.Chunkserver]++
		}
		primaries[config.Primary]++
	}
	p.checkSpread(members)
	if spread(primaries) > 1 {
		p.t.Errorf("primaries are not shared equally: %v, of %s", primaries, p.describe())
	}
}

func (p *park) describe() string {
	var texts []string
	for id, n := range p.chunkservers {
		texts = append(texts, fmt.Sprintf("%d: %+v", id, *n))
	}
	slices.Sort(texts)
	return strings.Join(texts, "; ")
}

func spread(shares map[chunk.ChunkserverID]int) int {
	least, most := 1<<30, 0
	for _, n := range shares {
		least, most = min(least, n), max(most, n)
	}
	return most - least
}

// TestCrowded: a copy that its chunkserver has no room for is made elsewhere, if there is
// plenty of room.
func TestCrowded(t *testing.T) {
	t.Parallel()
	for _, roomy := range []bool{false, true} {
		o := outlook{copies: copies, chunkservers: seen("ppCp")}
		n := o.chunkservers[4]
		n.space = either(roomy, ample, tight)
		o.chunkservers[4] = n
		changes, _ := o.plan([]chunk.Copyset{testConfig("iio")})
		if moved := len(changes) == 1 && changes[0].Member(3) == nil && changes[0].Member(4).State == chunk.Syncing; moved != roomy || !moved && len(changes) > 0 {
			t.Errorf("with plenty of room elsewhere, %v: %+v", roomy, changes)
		}
	}
}

// TestRefusedCopiesRest: who had no room for a copy is not given it again and again.
func TestRefusedCopiesRest(t *testing.T) {
	t.Parallel()
	now := time.Now()
	f := among(registered(4))
	f.cfg.Patience = time.Hour
	f.copysets = f.placePool()[:1]
	f.addresses, f.chunkservers = make(map[chunk.ChunkserverID]string), make(map[chunk.ChunkserverID]*fsm.Chunkserver)
	var joins *Session
	for id, s := range f.sessions {
		s.Sign.Free = 1
		f.addresses[id], f.lastContact[id], f.chunkservers[id] = "", now, &fsm.Chunkserver{Draining: true}
		if f.copysets[0].Member(id) == nil {
			joins = s
			f.chunkservers[id] = &fsm.Chunkserver{}
		}
	}
	moves := func(crowded ...chunk.CopysetID) int {
		for id := range f.sessions {
			f.lastContact[id] = now
		}
		f.Heartbeat(joins, wire.Heartbeat{Free: 1, Crowded: crowded})
		f.Heartbeat(joins, wire.Heartbeat{Free: 1}) // it is no member any more
		changes, _ := f.Decide(now)
		return len(changes)
	}
	for pause := minBackoff; pause <= 4*minBackoff; pause *= 2 {
		if got := moves(); got != 1 {
			t.Fatalf("%d copies are moved", got)
		}
		if got := moves(0); got != 0 {
			t.Errorf("%d copies are moved to who has just had no room", got)
		}
		now = now.Add(pause - time.Second)
		if got := moves(); got != 0 {
			t.Errorf("%d copies are moved before %v are over", got, pause)
		}
		now = now.Add(2 * time.Second)
	}
}

// The only spare drive has as many resyncs as it may, in copysets that accept writes.
func TestBlockedCopysetOvertakesRebuilds(t *testing.T) {
	t.Parallel()
	o := outlook{copies: copies, chunkservers: seen("ppfpf")}
	for _, id := range []chunk.ChunkserverID{3, 5} {
		o.chunkservers[id] = serverStatus{standing: away}
	}
	o.chunkservers[2] = serverStatus{standing: present, incarnation: 1, space: full}
	var pool []chunk.Copyset
	for i := range chunk.CopysetID(maxJoining + 1) {
		config := testConfig("iios")
		if i == maxJoining {
			config = testConfig("ioo")
			config.Members[1].Chunkserver = 5
		}
		config.ID = i
		pool = append(pool, config)
	}
	changes, _ := o.plan(pool)
	if got, want := planned(pool, changes), "+4 syncing"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// Two of four members are surplus. The only one on the second machine cannot reach another, but must stay.
func TestSurplusKeepsSecondMachine(t *testing.T) {
	t.Parallel()
	o := outlook{copies: 2, chunkservers: make(map[chunk.ChunkserverID]serverStatus)}
	for i, host := range []string{"a", "a", "a", "b"} {
		o.chunkservers[chunk.ChunkserverID(i+1)] = serverStatus{standing: present, incarnation: 1, host: host}
	}
	o.chunkservers[4] = serverStatus{standing: present, incarnation: 1, host: "b", links: map[chunk.ChunkserverID]partition{2: parted}}
	pool := []chunk.Copyset{testConfig("iiii")}
	pool[0].SetReplicaCount(2)
	changes, _ := o.plan(pool)
	if got := planned(pool, changes); got != "-2, -3" {
		t.Errorf("got %q, want that 2 and 3 leave", got)
	}
}
