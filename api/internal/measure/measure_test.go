package measure

import (
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/leadertest"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/space"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
)

// fakeLeader has measured the same blocks in each volume, and has heard of no chunkserver.
type fakeLeader struct {
	leadertest.Idle
	lives space.Lives
}

func (fakeLeader) Presences() (map[chunk.ChunkserverID]cluster.Presence, error) { return nil, nil }

func (m fakeLeader) Space(chunk.VolumeID) (space.Lives, time.Duration, bool) {
	return m.lives, 0, m.lives != nil
}

func TestReplicaThatIsBehindIsListedAsOut(t *testing.T) {
	t.Parallel()
	m := leadertest.New(t)
	m.AddPools(t, "fast")

	m.FSM.View(func(s *fsm.State) error {
		presences := map[chunk.ChunkserverID]cluster.Presence{1: {Connected: true, Behind: []chunk.CopysetID{0}}}
		copysets := NewCluster(s, presences).Copysets(nil).Copysets
		if behind, current := copysets[0].Members[0], copysets[1].Members[0]; behind.State != client.MemberOut || current.State != client.MemberInSync {
			t.Errorf("the replica that is behind has state %d, and the other %d", behind.State, current.State)
		}
		return nil
	})
}
