package fleet

import (
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// These decisions about a blocked copyset need more faults at once than a random schedule has.

// A current member loses its mark for the sake of purges only if nothing else can unblock the writes.
func TestBlockedReleasesCurrentAsLastResort(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name, chunkservers     string
		away, backlogged, want bool
		reported               chunk.Epoch
	}{
		{"only purges can make space", "pfC", true, true, true, 5},
		{"the current member may return", "pfC", false, true, false, 5},
		{"no purges wait", "pfC", true, false, false, 5},
		{"there is space", "pfp", true, true, false, 5},
		{"the report is outdated", "pfC", true, true, false, 4},
	} {
		config := testConfig("ioo")
		config.Members[1].Current = true
		o := outlook{chunkservers: seen(tt.chunkservers), reports: map[chunk.CopysetID]wire.Report{0: {Epoch: tt.reported, Backlogged: tt.backlogged}}}
		o.chunkservers[2] = serverStatus{standing: either(tt.away, away, failed)}
		r, next := o.measure(nil).roster(config), config
		next.Members = slices.Clone(config.Members)
		r.releaseCurrent(next)
		if next.HasCurrent() == tt.want || !config.HasCurrent() {
			t.Errorf("%s: %v follows %v", tt.name, next, config)
		}
	}
}

// A member that has completed a resync may have entries that a current member lacks.
func TestBlockedClearsCurrentAfterResync(t *testing.T) {
	t.Parallel()
	o := outlook{chunkservers: seen("ffp")}
	o.chunkservers[3] = serverStatus{standing: present, incarnation: 1}
	config, next := testConfig("ios"), testConfig("ooi")
	config.Members[1].Current, next.Members[1].Current, next.Primary = true, true, 3
	if marked := o.markCurrent(config, next); !marked.Members[0].Current || marked.Members[1].Current {
		t.Errorf("the members are %+v", marked.Members)
	}
}

// A full list of members never drops one from which the copyset could continue.
func TestBlockedKeepsCurrentInFullList(t *testing.T) {
	t.Parallel()
	config := testConfig("iooooooo")
	for last := len(config.Members); last > 1; last-- {
		if dropped := (&roster{config: config}).overflow(); !slices.Equal(dropped, []chunk.ChunkserverID{chunk.ChunkserverID(last)}) {
			t.Errorf("%v is dropped from %+v", dropped, config.Members)
		}
		config.Members[last-1].Current = true
	}
	if dropped := (&roster{config: config}).overflow(); dropped != nil {
		t.Errorf("%v is dropped although it is current", dropped)
	}
}

func TestMayBeLastCopy(t *testing.T) {
	t.Parallel()
	intact, unknown := Damage{}, Damage{Unknown: true}
	one, other := Damage{DamagedCopyset: wire.DamagedCopyset{Blocks: 1}}, Damage{DamagedCopyset: wire.DamagedCopyset{Blocks: 2}}
	retaining := one
	retaining.Retained = 1
	for _, tt := range []struct {
		leaving Damage
		staying []Damage
		want    bool
	}{
		{intact, []Damage{one, intact}, false}, {one, []Damage{one, other}, false}, {retaining, []Damage{retaining}, false},
		{intact, []Damage{one, one}, true}, {one, []Damage{other}, true}, {retaining, []Damage{one}, true},
		{intact, []Damage{unknown}, true}, {unknown, []Damage{one}, true},
	} {
		if got := tt.leaving.MayBeLastCopy(tt.staying); got != tt.want {
			t.Errorf("%+v beside %+v: %v", tt.leaving, tt.staying, got)
		}
	}
}
