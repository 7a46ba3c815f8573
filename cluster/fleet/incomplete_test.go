package fleet

import (
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

func TestIncompleteReplicasAreTakenOut(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		config     string // see testConfig
		incomplete []chunk.ChunkserverID
		other      []fault
		want       string // see planned
	}{
		"none":                 {config: "iii"},
		"a secondary":          {config: "iii", incomplete: []chunk.ChunkserverID{3}, want: "3 out"},
		"the primary":          {config: "iii", incomplete: []chunk.ChunkserverID{1}, want: "2 leads, 1 out"},
		"two":                  {config: "iii", incomplete: []chunk.ChunkserverID{1, 2}, want: "3 leads, 1 out"},
		"all":                  {config: "iii", incomplete: []chunk.ChunkserverID{1, 2, 3}},
		"beside a syncing one": {config: "isi", incomplete: []chunk.ChunkserverID{1}},
		"beside a silent one":  {config: "iii", incomplete: []chunk.ChunkserverID{1}, other: []fault{{isSilent, 2, 0}}},
	} {
		c := smallCase{config: testConfig(test.config), pool: 3, faults: test.other}
		for _, id := range test.incomplete {
			c.faults = append(c.faults, fault{isIncomplete, id, 0})
		}
		r := newRig(c)
		r.fleet.sessions[4].Sign.Incomplete = []chunk.CopysetID{0, 99} // neither a member, nor a copyset
		next, _ := r.fleet.Decide(rigTime)
		if got := planned([]chunk.Copyset{c.config}, next); got != test.want {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
		if again, _ := r.fleet.Decide(rigTime); len(again) > 0 {
			t.Errorf("%s: the replica is taken out again at once", name)
		}
	}
}
