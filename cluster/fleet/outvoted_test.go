package fleet

import (
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

func TestOutvotedReplicaNeedsTwoOthers(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		config   string // see testConfig
		outvoted chunk.ChunkserverID
		faults   []fault
		want     string // see planned
	}{
		"no majority":          {config: "iii"},
		"no member":            {config: "iii", outvoted: 4},
		"a secondary":          {config: "iii", outvoted: 3, want: "3 out"},
		"the primary":          {config: "iii", outvoted: 1, want: "2 leads, 1 out"},
		"beside a syncing one": {config: "isi", outvoted: 3},
		"beside a silent one":  {config: "iii", outvoted: 3, faults: []fault{{isSilent, 2, 0}}},
		"beside another step":  {config: "iii", outvoted: 3, faults: []fault{{isDown, 2, 0}}, want: "2 out"},
	} {
		c := smallCase{config: testConfig(test.config), pool: 3, faults: test.faults}
		r := newRig(c)
		r.fleet.sessions[1].Sign.Differences = []wire.Difference{{Epoch: c.config.Epoch, Outvoted: test.outvoted}, {Copyset: 99}}
		next, _ := r.fleet.Decide(rigTime)
		if got := planned([]chunk.Copyset{c.config}, next); got != test.want {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}
