package coordinator

import (
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster/fleet"
)

func TestIncompleteReplicasAreTakenOut(t *testing.T) {
	virtual(t, func(t *testing.T) {
		for name, test := range map[string]struct {
			incomplete   []chunk.ChunkserverID
			syncing      chunk.ChunkserverID
			out, primary chunk.ChunkserverID // 0: no change
		}{
			"none":                 {},
			"a secondary":          {incomplete: []chunk.ChunkserverID{3}, out: 3, primary: 1},
			"the primary":          {incomplete: []chunk.ChunkserverID{1}, out: 1, primary: 2},
			"two":                  {incomplete: []chunk.ChunkserverID{1, 2}, out: 1, primary: 3},
			"all":                  {incomplete: []chunk.ChunkserverID{1, 2, 3}},
			"beside a syncing one": {incomplete: []chunk.ChunkserverID{1}, syncing: 2},
		} {
			sessions, config := make(map[chunk.ChunkserverID]*fleet.Session), chunk.Copyset{Epoch: 4, Primary: 1}
			for id := chunk.ChunkserverID(1); id <= 3; id++ {
				sessions[id], config.Members = fleet.NewSession(), append(config.Members, chunk.Member{Chunkserver: id, State: chunk.InSync})
			}
			for _, id := range test.incomplete {
				sessions[id].Sign.Incomplete = []chunk.CopysetID{0, 99}
			}
			if test.syncing != 0 {
				config.Member(test.syncing).State = chunk.Syncing
			}
			var r incompleteReplicas
			now := time.Now()
			next := r.takeOut(now, sessions, []chunk.Copyset{config})
			if test.out == 0 {
				if len(next) > 0 {
					t.Errorf("%s: next = %+v, want no change", name, next)
				}
				continue
			}
			if len(next) != 1 || next[0].Epoch != 5 || next[0].Primary != test.primary || len(fleet.InSync(next[0])) != 2 || next[0].Member(test.out).State != chunk.Out {
				t.Errorf("%s: next = %+v, want %d out and primary %d", name, next, test.out, test.primary)
			}
			if again := r.takeOut(now.Add(time.Second), sessions, []chunk.Copyset{config}); len(again) > 0 {
				t.Errorf("%s: taken out again after a second", name)
			}
		}
	})
}
