package fleet

import (
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

func TestAssemble(t *testing.T) {
	t.Parallel()
	full := func(epoch chunk.Epoch, lsn chunk.LSN) wire.Sealed {
		return wire.Sealed{Epoch: epoch, LSN: lsn, Whole: true}
	}
	part := func(epoch chunk.Epoch, lsn chunk.LSN) wire.Sealed { return wire.Sealed{Epoch: epoch, LSN: lsn} }
	through := func(inSync, epoch chunk.Epoch, lsn chunk.LSN) wire.Sealed {
		return wire.Sealed{Epoch: epoch, LSN: lsn, Whole: true, InSync: inSync}
	}
	inTerm := func(term uint64) wire.Sealed { return wire.Sealed{Epoch: 3, LSN: 9, Whole: true, Term: term} }
	for name, c := range map[string]struct {
		found            []wire.Sealed // of chunkservers 1, 2, ...
		inSync, syncing  []chunk.ChunkserverID
		primaryOfTheNext chunk.ChunkserverID
		why              string // it can't be, unless chunkservers were given up: in the error
	}{
		"all equal":                                {[]wire.Sealed{full(3, 9), full(3, 9), full(3, 9)}, []chunk.ChunkserverID{1, 2, 3}, nil, 2, ""},
		"an epoch was assigned twice":              {[]wire.Sealed{inTerm(5), inTerm(5), inTerm(6)}, []chunk.ChunkserverID{1, 2}, []chunk.ChunkserverID{3}, 2, ""},
		"one is too old to name its term":          {[]wire.Sealed{inTerm(5), inTerm(5), inTerm(0)}, []chunk.ChunkserverID{1, 2, 3}, nil, 2, ""},
		"never written":                            {[]wire.Sealed{full(0, 0), full(0, 0), full(0, 0)}, []chunk.ChunkserverID{1, 2, 3}, nil, 2, ""},
		"one is behind":                            {[]wire.Sealed{full(3, 8), full(3, 9), full(3, 9)}, []chunk.ChunkserverID{2, 3}, []chunk.ChunkserverID{1}, 3, ""},
		"longer, but of an older epoch":            {[]wire.Sealed{full(2, 90), full(3, 9)}, []chunk.ChunkserverID{2}, []chunk.ChunkserverID{1}, 2, ""},
		"as long, but not whole":                   {[]wire.Sealed{part(3, 9), full(3, 9), part(0, 0)}, []chunk.ChunkserverID{2}, []chunk.ChunkserverID{1, 3}, 2, ""},
		"got more than was acknowledged":           {[]wire.Sealed{part(3, 10), full(3, 9)}, []chunk.ChunkserverID{2}, []chunk.ChunkserverID{1}, 2, ""},
		"more than needed":                         {[]wire.Sealed{part(0, 0), part(0, 0), full(3, 9), full(3, 9), full(2, 9)}, []chunk.ChunkserverID{3, 4}, []chunk.ChunkserverID{5}, 4, ""},
		"more in sync than needed":                 {[]wire.Sealed{full(3, 9), full(3, 9), full(3, 9), full(3, 9)}, []chunk.ChunkserverID{1, 2, 3, 4}, nil, 2, ""},
		"all that have it are away":                {[]wire.Sealed{part(0, 0), part(0, 0), part(0, 0)}, nil, nil, 0, "no connected chunkserver has a complete replica"},
		"a later whole one must be away":           {[]wire.Sealed{full(3, 9), part(4, 10)}, nil, nil, 0, "chunkserver 2 has a partial replica of copyset 1 that is newer"},
		"a part of unacknowledged writes":          {[]wire.Sealed{through(4, 3, 9), part(4, 10)}, []chunk.ChunkserverID{1}, []chunk.ChunkserverID{2}, 1, ""},
		"a part of what others have acknowledged":  {[]wire.Sealed{through(4, 3, 9), part(5, 10)}, nil, nil, 0, "chunkserver 2 has a partial replica of copyset 1 that is newer"},
		"longer, and out before the other one":     {[]wire.Sealed{through(2, 2, 10), through(4, 2, 9)}, []chunk.ChunkserverID{1}, []chunk.ChunkserverID{2}, 1, ""},
		"an old copy, which was named in sync":     {[]wire.Sealed{through(3, 2, 5), through(2, 2, 9), through(2, 2, 9)}, []chunk.ChunkserverID{2, 3}, []chunk.ChunkserverID{1}, 3, ""},
		"a part of what the shorter one refutes":   {[]wire.Sealed{through(2, 2, 10), through(4, 2, 9), part(4, 11)}, []chunk.ChunkserverID{1}, []chunk.ChunkserverID{2, 3}, 1, ""},
		"out before the others, and nothing since": {[]wire.Sealed{through(2, 2, 9), through(4, 2, 8), through(4, 2, 9)}, []chunk.ChunkserverID{1, 3}, []chunk.ChunkserverID{2}, 1, ""},
		"there are no chunkservers at all":         {nil, nil, nil, 0, "no connected chunkserver"},
	} {
		found := make(map[chunk.Member]wire.Sealed)
		for i, end := range c.found {
			found[chunk.Member{Chunkserver: chunk.ChunkserverID(i + 1), Incarnation: chunk.Incarnation(i + 100)}] = end
		}
		got, err := assemble(chunk.Copyset{ID: 1, Epoch: 7}, found, copies, false)
		if c.why != "" {
			if err == nil || !strings.Contains(err.Error(), c.why) {
				t.Errorf("%s: %v, want %q", name, err, c.why)
			}
			if got, err := assemble(chunk.Copyset{ID: 1, Epoch: 7}, found, copies, true); len(found) > 0 && (err != nil || countInSync(got) != 1) {
				t.Errorf("%s, and others are lost: %+v, %v", name, got, err)
			}
			continue
		}
		want := chunk.Copyset{ID: 1, Epoch: 8, Primary: c.primaryOfTheNext}
		for state, ids := range map[chunk.MemberState][]chunk.ChunkserverID{chunk.InSync: c.inSync, chunk.Syncing: c.syncing} {
			for _, id := range ids {
				want.Members = append(want.Members, chunk.Member{Chunkserver: id, Incarnation: chunk.Incarnation(id + 99), State: state})
			}
		}
		sortMembers(want.Members)
		sortMembers(got.Members)
		if diff := cmp.Diff(want, got); err != nil || diff != "" {
			t.Errorf("%s: %v (-want +got):\n%s", name, err, diff)
		}
	}
}

func sortMembers(members []chunk.Member) {
	slices.SortFunc(members, func(a, b chunk.Member) int { return int(a.Chunkserver) - int(b.Chunkserver) })
}

// TestAdmit: a restored cluster waits for as many chunkservers as were counted. One
// that has no copies is among them if it was of the cluster before, and is not known any more;
// a new one that takes the place of another one is not.
func TestAdmit(t *testing.T) {
	t.Parallel()
	state, cluster, store := fsm.NewTrial(), uuid.New(), uuid.New()
	if _, err := state.Apply(fsm.InitCluster{Settings: fsm.DefaultSettings(cluster)}); err != nil {
		t.Fatal(err)
	}
	said := wire.Register{Address: "a", Past: new(wire.Past)}
	for _, tc := range []struct {
		cluster      string
		copies, want bool
	}{
		{"", false, false},
		{"", true, true},
		{cluster.String(), false, true},
	} {
		said.Past.Copies = count(tc.copies)
		if r, stranger := New(Config{}).Admit(state.State(), tc.cluster, store, said); stranger != nil || r.Copies != tc.want {
			t.Errorf("%+v: %+v, %+v", tc, r, stranger)
		}
	}
	said.Past.Copies = 0
	new, _ := New(Config{}).Admit(state.State(), "", store, said)
	if _, err := state.Apply(new); err != nil {
		t.Fatal(err)
	}
	if again, _ := New(Config{}).Admit(state.State(), cluster.String(), store, said); again.Copies {
		t.Error("one that has registered as empty is taken for one with copies when it does so again")
	}
	if _, stranger := New(Config{}).Admit(state.State(), uuid.NewString(), store, said); stranger == nil {
		t.Error("one of another cluster is taken in, as its store has an id that is known")
	}
}

func TestSuccessorHasAnExactIndex(t *testing.T) {
	t.Parallel()
	for gap, want := range map[chunk.Gap]chunk.ChunkserverID{chunk.GapAtEnd: 1, chunk.GapInContent: 1, chunk.GapInContent | chunk.GapAtEnd: 2} {
		found := map[chunk.Member]wire.Sealed{
			{Chunkserver: 1}: {Epoch: 3, LSN: 9, Whole: true, Gap: gap},
			{Chunkserver: 2}: {Epoch: 3, LSN: 5, Whole: true, Gap: chunk.GapAtEnd},
		}
		if best, _, err := bestStale(chunk.Copyset{}, []chunk.ChunkserverID{1, 2}, found); err != nil || best.Chunkserver != want {
			t.Errorf("the longer history has gap %d: the successor is %d, want %d (%v)", gap, best.Chunkserver, want, err)
		}
	}
}
