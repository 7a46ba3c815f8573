package fleet

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

var seedFlag = testseed.Flag("seed", "of the random tests")

// seen is what is known of chunkservers 1 to len(how): p for present in the
// process that configurations of testConfig name, n in a new one, F in the old one
// but full, C but without room for copyset 0, c but with some if none is to be spared, r but
// resting, H but with a hung disk, a for absent and f for failed.
func seen(how string) map[chunk.ChunkserverID]serverStatus {
	chunkservers := make(map[chunk.ChunkserverID]serverStatus)
	for i, c := range how {
		id := chunk.ChunkserverID(i + 1)
		switch c {
		case 'p':
			chunkservers[id] = serverStatus{standing: present, incarnation: 1}
		case 'n':
			chunkservers[id] = serverStatus{standing: present, incarnation: 2}
		case 'f':
			chunkservers[id] = serverStatus{standing: failed}
		case 'F':
			chunkservers[id] = serverStatus{standing: present, incarnation: 1, space: full}
		case 'C':
			chunkservers[id] = serverStatus{standing: present, incarnation: 1, noResyncSpace: []chunk.CopysetID{0}}
		case 'c':
			chunkservers[id] = serverStatus{standing: present, incarnation: 1, noResyncSpace: []chunk.CopysetID{0}, fitsWithoutHeadroom: []chunk.CopysetID{0}}
		case 'H':
			chunkservers[id] = serverStatus{standing: present, incarnation: 1, disk: hung}
		case 'r':
			chunkservers[id] = serverStatus{standing: present, incarnation: 1, trust: inBackoff}
		}
	}
	return chunkservers
}

// testConfig is copyset 0 in epoch 5, on chunkservers 1 to len(states), which
// are in sync (i), syncing (s) or out (o) in their first process. Its primary is 1.
func testConfig(states string) chunk.Copyset {
	config := chunk.Copyset{Epoch: 5, Primary: 1}
	for i, c := range states {
		m := chunk.Member{Chunkserver: chunk.ChunkserverID(i + 1), Incarnation: 1, State: chunk.InSync}
		switch c {
		case 'o':
			m.State = chunk.Out
		case 's':
			m.State = chunk.Syncing
		}
		config.Members = append(config.Members, m)
	}
	return config
}

func TestDecide(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name         string
		config       string
		chunkservers string
		want         string // the next primary, and who is in sync
	}{
		{"all is well", "iii", "ppp", ""},
		{"a member that is out does not count", "iio", "ppf", ""},
		{"one may be back any moment", "iii", "ppa", ""},
		{"the primary may be back any moment", "iii", "app", ""},
		{"a secondary failed", "iii", "pfp", "1 of 1 3"},
		{"a secondary failed, another may be back", "iii", "pfa", "1 of 1 3"},
		{"a secondary failed, the primary may be back", "iii", "afp", ""},
		{"the primary failed", "iii", "fpp", "3 of 2 3"},
		{"the primary failed, a secondary may be back", "iii", "fap", "3 of 2 3"},
		{"the primary failed, both others may be back", "iii", "faa", ""},
		{"both secondaries failed", "iii", "pff", ""},
		{"primary and secondary failed", "iii", "ffp", ""},
		{"one of the last two failed", "iio", "pfp", ""},
		{"the primary of the last two failed", "iio", "fpp", ""},
		{"the only member failed", "i", "f", ""},
		{"the only member is back", "i", "n", "1 of 1"},
		{"the primary restarted", "iii", "npp", "1 of 1 2 3"},
		{"a secondary restarted", "iii", "ppn", "1 of 1 2 3"},
		{"a secondary restarted, another failed", "iii", "pfn", "1 of 1 3"},
		{"a secondary restarted, another may be back", "iii", "pan", "1 of 1 2 3"},
		{"a secondary restarted, the primary may be back", "iii", "apn", ""},
		{"the last two restarted", "iio", "nnf", "1 of 1 2"},
		{"a member is full", "iii", "pFp", "1 of 1 3"},
		{"the primary is full", "iii", "Fpp", "3 of 2 3"},
		{"one in sync has no space for a resync", "iii", "pCp", ""},
		{"all are full", "iii", "FFF", ""},
		{"the primary hangs, and a member is full", "iii", "HFp", "3 of 2 3"},
		{"a member hangs, and the others are full", "iii", "FFH", "1 of 1 2"},
		{"two hang, and the third is full", "iii", "FHH", ""},
		{"one of the last two is full", "iio", "pFf", ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			o := outlook{copies: copies, chunkservers: seen(tc.chunkservers)}
			config := testConfig(tc.config)
			got := ""
			if next, ok := o.decide(config); ok {
				got = fmt.Sprint(next.Primary, " of")
				for _, m := range InSync(next) {
					got += fmt.Sprint(" ", m.Chunkserver)
					if seen := o.chunkservers[m.Chunkserver]; seen.standing == present && m.Incarnation != seen.incarnation {
						t.Errorf("chunkserver %d runs as %d, not %d", m.Chunkserver, seen.incarnation, m.Incarnation)
					}
				}
			}
			if got != tc.want {
				t.Errorf("got %q, want %q", got, tc.want)
			}
			if !cmp.Equal(config, testConfig(tc.config)) {
				t.Error("the present configuration was changed")
			}
		})
	}
}

// TestLagging: a member that keeps the primary waiting is out, if that helps.
func TestLagging(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name                 string
		config, chunkservers string
		lagging              []chunk.ChunkserverID
		want                 string
	}{
		{"a secondary lags", "iii", "ppp", []chunk.ChunkserverID{2}, "1: 1 3"},
		{"one of the last two lags", "iio", "ppf", []chunk.ChunkserverID{2}, ""},
		{"the primary lags", "iii", "ppp", []chunk.ChunkserverID{1}, "3: 2 3"},
		{"the primary of the last two lags", "iio", "ppf", []chunk.ChunkserverID{1}, ""},
		{"the primary lags, another failed", "iii", "ppf", []chunk.ChunkserverID{1}, "1: 1 2"},
		{"the primary and a secondary lag", "iii", "ppp", []chunk.ChunkserverID{1, 2}, ""},
		{"the primary and a secondary of four lag", "iiii", "pppp", []chunk.ChunkserverID{1, 2}, "3: 3 4"},
		{"all others lag", "iii", "ppp", []chunk.ChunkserverID{2, 3}, ""},
		{"one lags, the other failed", "iii", "ppf", []chunk.ChunkserverID{2, 3}, "1: 1 2"},
		{"two of four lag", "iiii", "pppp", []chunk.ChunkserverID{2, 3}, "1: 1 4"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			config := testConfig(tc.config)
			o := outlook{copies: copies, chunkservers: seen(tc.chunkservers), reports: map[chunk.CopysetID]wire.Report{0: {Epoch: config.Epoch, Lagging: tc.lagging}}}
			if got := o.decided(config); got != tc.want {
				t.Errorf("got %q, want %q", got, tc.want)
			}
		})
	}
}

// decide returns the next configuration of a single copyset, if it changes.
func (o *outlook) decide(config chunk.Copyset) (next chunk.Copyset, ok bool) {
	next, v := o.measure([]chunk.Copyset{config}).decide(config)
	return next, v == changed
}

// decided tells the next primary, and who is in sync; "" if all stays as it is.
func (o *outlook) decided(config chunk.Copyset) string {
	next, ok := o.decide(config)
	if !ok {
		return ""
	}
	text := fmt.Sprint(next.Primary, ":")
	for _, m := range InSync(next) {
		text += fmt.Sprint(" ", m.Chunkserver)
	}
	return text
}

// TestApart: the primary is one that reaches the others; who can't be reached is out.
func TestApart(t *testing.T) {
	t.Parallel()
	type missing = map[chunk.ChunkserverID][]chunk.ChunkserverID
	for _, tc := range []struct {
		name                 string
		config, chunkservers string
		misses               missing
		want                 string
	}{
		{"the primary misses one", "iii", "ppp", missing{1: {2}}, "3: 1 2 3"},
		{"one misses the primary", "iii", "ppp", missing{3: {1}}, "2: 1 2 3"},
		{"secondaries miss each other", "iii", "ppp", missing{2: {3}, 3: {2}}, ""},
		{"the primary misses all", "iii", "ppp", missing{1: {2, 3}}, "3: 2 3"},
		{"all miss the primary", "iii", "ppp", missing{2: {1}, 3: {1}}, "3: 2 3"},
		{"all miss a secondary", "iii", "ppp", missing{1: {2}, 3: {2}}, "1: 1 3"},
		{"all miss all", "iii", "ppp", missing{1: {2, 3}, 2: {3}}, ""},
		{"two of four miss the others", "iiii", "pppp", missing{1: {3, 4}, 2: {3, 4}}, "1: 1 2"},
		{"the last two miss each other", "iio", "ppf", missing{1: {2}, 2: {1}}, ""},
		{"one that may be back is missed", "iii", "ppa", missing{1: {3}, 2: {3}}, ""},
		{"one that may be back misses all", "iii", "app", missing{1: {2, 3}}, ""},
		{"the last two miss each other, and a third one is there", "iio", "ppp", missing{1: {2}}, ""},
		{"the last two miss each other, and one of them a third one", "iio", "ppp", missing{1: {2, 3}}, ""},
		{"the last two and a third one miss each other", "iio", "ppp", missing{1: {2, 3}, 2: {3}}, ""},
		{"the primary misses one that is out", "iio", "ppp", missing{1: {3}}, "2: 1 2"},
		{"one that is out is missed by a secondary", "iio", "ppp", missing{2: {3}}, "1: 1 2"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			o := outlook{copies: copies, chunkservers: seen(tc.chunkservers)}
			for id, misses := range tc.misses {
				o.miss(id, misses...)
			}
			if got := o.decided(testConfig(tc.config)); got != tc.want {
				t.Errorf("got %q, want %q", got, tc.want)
			}
		})
	}
}

// TestSevered: one of the last two in sync goes on without the other if they have not reached
// each other for long, as soon as it can bring a third one up to date.
func TestSevered(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		config, chunkservers string
		severed              bool
		want                 string
	}{
		{"iis", "ppp", true, "2 out"},
		{"iis", "ppp", false, ""},
		{"iis", "ppa", true, ""},
		{"ii", "pp", true, ""},
	} {
		o := outlook{copies: copies, chunkservers: seen(tc.chunkservers)}
		o.miss(1, 2)
		if tc.severed {
			o.chunkservers[1].links[2] = severed
		}
		pool := []chunk.Copyset{testConfig(tc.config)}
		if changes, _ := o.plan(pool); planned(pool, changes) != tc.want {
			t.Errorf("%+v: got %q", tc, planned(pool, changes))
		}
	}
}

func either[T any](first bool, a, b T) T {
	if first {
		return a
	}
	return b
}

// miss has a chunkserver say that it can't reach others.
func (o *outlook) miss(id chunk.ChunkserverID, others ...chunk.ChunkserverID) {
	n := o.chunkservers[id]
	n.links = maps.Clone(n.links)
	for _, other := range others {
		set(&n.links, other, parted)
	}
	o.chunkservers[id] = n
}

// A primary whose disk is full stays if the other two can't reach each other: without it no member could
// even read, or free space.
func TestFullPrimaryBetweenTwo(t *testing.T) {
	t.Parallel()
	o := outlook{copies: copies, chunkservers: seen("Fpp")}
	if next, _ := o.decide(testConfig("iii")); next.Member(1).State != chunk.Out {
		t.Errorf("the others reach each other: %+v", next)
	}
	o.miss(2, 3)
	if next, ok := o.decide(testConfig("iii")); ok {
		t.Errorf("the others don't reach each other: %+v", next)
	}
}

// A full member finishes its resync while the primary fails. It cannot be both the next primary and the syncing
// member that justifies the others' departure.
func TestFullMemberIsNotResyncedByItself(t *testing.T) {
	t.Parallel()
	config := testConfig("iis")
	o := outlook{copies: copies, chunkservers: seen("ppF"), reports: map[chunk.CopysetID]wire.Report{0: {Epoch: config.Epoch, Synced: []chunk.ChunkserverID{3}}}}
	o.chunkservers[1], o.chunkservers[2] = serverStatus{standing: away}, serverStatus{standing: away}
	if next, ok := o.decide(config); ok && next.Member(next.Primary).State != chunk.InSync {
		t.Errorf("the next primary is not in sync: %+v", next)
	}
}

// TestCutOff: of the links of one that is cut off, the leader hears one after the
// other, in any order. The other two must be left in the end.
func TestCutOff(t *testing.T) {
	t.Parallel()
	for _, order := range [][3]chunk.ChunkserverID{{1, 2, 3}, {1, 3, 2}, {2, 1, 3}, {2, 3, 1}, {3, 1, 2}, {3, 2, 1}} {
		o, config := outlook{copies: copies, chunkservers: seen("ppp")}, testConfig("iii")
		for _, other := range order[1:] {
			o.miss(other, order[0])
			if next, ok := o.decide(config); ok {
				config = next
			}
		}
		if left := InSync(config); len(left) != 2 || config.Member(order[0]).State != chunk.Out || config.Primary == order[0] {
			t.Errorf("%d is cut off, which %d and then %d tells: %+v", order[0], order[1], order[2], config)
		}
	}
}

func TestMend(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name                 string
		config, chunkservers string
		synced, lagging      chunk.ChunkserverID // as the primary reports
		want                 string
	}{
		{"one that is out failed", "iio", "ppf", 0, 0, ""},
		{"one that is out may be back", "iio", "ppa", 0, 0, ""},
		{"one that is out is back", "iio", "ppp", 0, 0, "3 syncing 1"},
		{"one that is out restarted", "iio", "ppn", 0, 0, "3 syncing 2"},
		{"one that is out rests", "iio", "ppr", 0, 0, ""},
		{"one that is out is full", "iio", "ppF", 0, 0, ""},
		{"one that is out has no room for it", "iio", "ppC", 0, 0, ""},
		{"one that is syncing has no room for it", "iis", "ppC", 3, 0, "3 out 1"},
		{"one that is out has little room for it", "iio", "ppc", 0, 0, ""},
		{"one that writes wait for has little room", "iso", "pcf", 0, 0, ""},
		{"one that writes wait for has no room", "iso", "pCf", 0, 0, "2 out 1"},
		{"one that writes wait for is full", "iso", "pFf", 0, 0, ""},
		{"two are back", "ioo", "ppp", 0, 0, "2 syncing 1, 3 syncing 1"},
		{"the primary can't do it", "iio", "app", 0, 0, ""},
		{"one is being resynced", "iis", "ppp", 0, 0, ""},
		{"one that is syncing failed", "iis", "ppf", 0, 0, "3 out 1"},
		{"one that is syncing restarted", "iis", "ppn", 0, 0, "3 syncing 2"},
		{"one that is syncing restarted, of which the primary knows nothing", "iis", "ppn", 3, 0, "3 syncing 2"},
		{"one that is syncing is full", "iis", "ppF", 3, 0, "3 out 1"},
		{"one that is syncing lags", "iis", "ppp", 0, 3, "3 out 1"},
		{"one is up to date", "iis", "ppp", 3, 0, "3 in sync 1"},
		{"one is up to date, but may be away", "iis", "ppa", 3, 0, ""},
		{"one that is out is said to be up to date", "iio", "ppr", 3, 0, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			config := testConfig(tc.config)
			o := outlook{copies: copies, chunkservers: seen(tc.chunkservers)}
			for _, late := range []chunk.Epoch{0, 1} { // a report of an earlier epoch says nothing
				o.reports = map[chunk.CopysetID]wire.Report{0: {Epoch: config.Epoch - late, Synced: []chunk.ChunkserverID{tc.synced}, Lagging: []chunk.ChunkserverID{tc.lagging}}}
				var got []string
				if next, ok := o.decide(config); ok {
					for i, m := range next.Members {
						if m != config.Members[i] {
							got = append(got, fmt.Sprint(m.Chunkserver, " ", m.State, " ", m.Incarnation))
						}
					}
				}
				want := tc.want
				if late > 0 && (want == "3 in sync 1" || tc.lagging != 0) {
					want = ""
				}
				if got := strings.Join(got, ", "); got != want {
					t.Errorf("got %q, want %q", got, want)
				}
			}
		})
	}
}

func TestCopysetsOfAFailedPrimaryAreShared(t *testing.T) {
	t.Parallel()
	for _, n := range []int{3, 4, 7} {
		o := outlook{copies: copies, chunkservers: seen("f" + strings.Repeat("p", n-1))}
		heirs, orphans := make(map[chunk.ChunkserverID]int), 0
		for _, config := range place(registered(n)) {
			for i := range config.Members {
				config.Members[i].Incarnation = 1
			}
			if next, ok := o.decide(config); ok && config.Primary == 1 {
				heirs[next.Primary]++
				orphans++
			}
		}
		if len(heirs) < 2 || slices.Max(slices.Collect(maps.Values(heirs))) > orphans*2/3 {
			t.Errorf("of %d chunkservers, %d copysets of the first went to %v", n, orphans, heirs)
		}
	}
}

// walker is a chunkserver in TestRandomFailures. What a store keeps, it keeps
// when it is down.
type walker struct {
	up       bool
	run      chunk.Incarnation
	promised chunk.Epoch
	history  []int // operations
}

// walkers is the number of chunkservers in TestRandomFailures: one more than a
// copyset has members.
const walkers = copies + 1

// TestRandomFailures has chunkservers fail, stay away and return at random, while
// operations are written, and a leader decide, who errs about who is alive. Whichever member
// is in sync always holds every acknowledged operation; of two histories of members
// in sync one begins like the other; and with all members back, operations are
// acknowledged again.
func TestRandomFailures(t *testing.T) {
	t.Parallel()
	seed := *seedFlag
	t.Logf("-seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	state, err := fsm.Open(filepath.Join(t.TempDir(), "fsm.db"))
	if err != nil {
		t.Fatal(err)
	}
	defer state.Close()
	do := func(command fsm.Command) error {
		return state.Apply([]fsm.LogEntry{{Index: state.Applied() + 1, Data: fsm.Encode(command, fsm.Format)}})[0].Err
	}
	for i := range byte(walkers) {
		do(fsm.RegisterChunkserver{Store: uuid.NewSHA1(uuid.Nil, []byte{i}), Address: "n"})
	}
	changes, acks, joins, parts := 0, 0, 0, 0
	for round := range 1000 {
		w := &walk{t: t, rng: rng, chunkservers: make(map[chunk.ChunkserverID]*walker), needed: make(map[chunk.ChunkserverID]bool)}
		for id := range chunk.ChunkserverID(walkers) {
			w.chunkservers[id+1] = &walker{up: true, run: 1}
		}
		w.config = testConfig("iii")
		w.config.Epoch = 1
		pool := fmt.Sprint("p", round)
		if err := do(fsm.CreatePool{Name: pool, Copysets: []chunk.Copyset{w.config}}); err != nil {
			t.Fatal(err)
		}
		w.commit = func(next chunk.Copyset) {
			if err := do(fsm.Reconfigure{Pool: pool, Copysets: []chunk.Copyset{next}}); err != nil {
				t.Fatalf("refused: %v\n%+v\n%+v", err, w.config, next)
			}
			for _, m := range next.Members {
				if m.State == chunk.InSync && w.config.Member(m.Chunkserver).State == chunk.Syncing {
					joins++
				}
			}
			if len(InSync(next)) < min(len(InSync(w.config)), fsm.MinInSync) {
				parts++
			}
			w.config = next
			clear(w.needed)
			changes++
		}
		for range 60 {
			w.step()
		}
		for _, n := range w.chunkservers {
			n.up = true
		}
		before := w.acked
		for range 30 {
			w.lead(1)
			w.configure(1)
			w.write(1)
			if w.acked > before && len(InSync(w.config)) == 3 {
				break
			}
		}
		if w.acked == before {
			t.Fatalf("all members are back, and nothing is acknowledged in %+v", w.config)
		}
		acks += w.acked
	}
	if changes < 2000 || acks < 2000 || joins < 500 || parts < 100 {
		t.Errorf("%d changes, %d operations, %d members resynced, %d times the last two parted: the test tries nothing", changes, acks, joins, parts)
	}
}

// walk is one copyset in TestRandomFailures.
type walk struct {
	t            *testing.T
	rng          *rand.Rand
	chunkservers map[chunk.ChunkserverID]*walker
	config       chunk.Copyset
	led          chunk.Epoch                  // in which the primary has all that others in sync had
	needed       map[chunk.ChunkserverID]bool // members that are syncing, in the present epoch, and have everything
	commit       func(chunk.Copyset)
	next         int // operation
	acked        int // operations
}

func (w *walk) step() {
	n := w.chunkservers[chunk.ChunkserverID(1+w.rng.IntN(walkers))]
	switch w.rng.IntN(10) {
	case 0:
		n.up = false
	case 1:
		n.up = true
	case 2:
		n.up = true
		n.run++
	case 3, 4:
		w.lead(0.8)
	case 5:
		w.configure(0.8)
	default:
		w.write(0.8)
	}
	for _, m := range InSync(w.config) {
		held := w.chunkservers[m.Chunkserver].history
		if len(held) < w.acked {
			w.t.Fatalf("chunkserver %d is in sync and lacks operations of %d: %+v", m.Chunkserver, w.acked, w.config)
		}
	}
}

// lead is a pass of the leader, to which each call succeeds with a chance.
func (w *walk) lead(chance float64) {
	o := outlook{copies: copies, chunkservers: make(map[chunk.ChunkserverID]serverStatus), suspects: make(map[copyID]chunk.Epoch), behind: make(map[copyID]bool)}
	ids := slices.Sorted(maps.Keys(w.chunkservers)) // the order of a map would make the seed meaningless
	for _, id := range ids {
		switch n := w.chunkservers[id]; {
		case n.up && w.rng.Float64() < chance:
			o.chunkservers[id] = serverStatus{standing: present, incarnation: n.run, space: either(w.rng.IntN(8) == 0, full, tight), trust: either(w.rng.IntN(4) == 0, inBackoff, keepsUp)}
			if w.rng.Float64() > chance && w.rng.IntN(2) == 0 {
				o.miss(id, chunk.ChunkserverID(1+w.rng.IntN(walkers)))
			}
		case w.rng.IntN(2) == 0:
			o.chunkservers[id] = serverStatus{standing: either(w.rng.IntN(2) == 0, away, failed)} // or so it seems
		}
	}
	report := wire.Report{Epoch: w.config.Epoch}
	for _, id := range ids {
		if w.needed[id] && w.rng.Float64() < chance {
			report.Synced = append(report.Synced, id)
		}
		if id != w.config.Primary && w.rng.Float64() > chance && w.rng.IntN(4) == 0 {
			report.Lagging = append(report.Lagging, id)
		}
		if w.rng.Float64() > chance && w.rng.IntN(8) == 0 {
			report.Suspects = append(report.Suspects, id) // wrongly, so that it has everything
			o.suspects[copyID{w.config.ID, id}] = w.config.Epoch
			o.behind[copyID{w.config.ID, id}] = isComplete(memberOf(w.config, id))
		}
	}
	o.reports = map[chunk.CopysetID]wire.Report{w.config.ID: report}
	changes, _ := o.plan([]chunk.Copyset{w.config})
	if len(changes) == 0 {
		return
	}
	w.commit(changes[0])
}

// configure tells members the configuration. The primary brings the others up
// to its own history.
func (w *walk) configure(chance float64) {
	for _, m := range w.config.Members {
		if n := w.chunkservers[m.Chunkserver]; n.up && n.run == m.Incarnation && w.rng.Float64() <= chance {
			n.promised = w.config.Epoch
		}
	}
	w.replicate(chance)
}

// serves reports whether a member takes part in the present epoch.
func (w *walk) serves(m *chunk.Member) bool {
	n := w.chunkservers[m.Chunkserver]
	return n.up && n.run == m.Incarnation && n.promised == w.config.Epoch
}

// inherit has the primary take over what other members in sync have beyond its
// history, and reports whether it has heard of all of them.
func (w *walk) inherit(lead *walker, chance float64) bool {
	for _, m := range InSync(w.config) {
		n := w.chunkservers[m.Chunkserver]
		shorter, longer := lead.history, n.history
		if len(shorter) > len(longer) {
			shorter, longer = longer, shorter
		}
		if !slices.Equal(shorter, longer[:len(shorter)]) {
			w.t.Fatalf("the histories %v and %v differ, in %+v", shorter, longer, w.config)
		}
		if !w.serves(&m) || w.rng.Float64() > chance {
			return false
		}
		lead.history = slices.Clone(longer)
	}
	w.led = w.config.Epoch
	return true
}

// replicate sends what members in sync lack, and reports whether all have all.
func (w *walk) replicate(chance float64) bool {
	primary := w.config.Member(w.config.Primary)
	lead, all := w.chunkservers[primary.Chunkserver], true
	if !w.serves(primary) || w.led != w.config.Epoch && !w.inherit(lead, chance) {
		return false
	}
	for _, m := range InSync(w.config) {
		if w.serves(&m) && w.rng.Float64() <= chance {
			w.chunkservers[m.Chunkserver].history = slices.Clone(lead.history)
		} else {
			all = false
		}
	}
	for _, m := range w.config.Members {
		n := w.chunkservers[m.Chunkserver]
		switch {
		case m.State != chunk.Syncing:
		case w.serves(&m) && w.rng.Float64() <= chance:
			n.history = slices.Clone(lead.history)
			w.needed[m.Chunkserver] = true
		default:
			all = all && !w.needed[m.Chunkserver]
		}
	}
	return all
}

func (w *walk) write(chance float64) {
	if primary := w.config.Member(w.config.Primary); w.serves(primary) && w.replicate(1) {
		n := w.chunkservers[primary.Chunkserver]
		w.next++
		n.history = append(n.history, w.next)
		if w.replicate(chance) && len(InSync(w.config)) >= fsm.MinInSync {
			w.acked = len(n.history)
		}
	}
}
