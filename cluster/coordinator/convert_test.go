package coordinator

import (
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/fleet"
)

func TestOneConversionAtATime(t *testing.T) {
	t.Parallel()
	var c conversions
	sessions := make(map[chunk.ChunkserverID]*fleet.Session)
	copysets := make([]chunk.Copyset, 1)
	for id := chunk.ChunkserverID(1); id <= 3; id++ {
		sessions[id] = fleet.NewSession()
		copysets[0].Members = append(copysets[0].Members, chunk.Member{Chunkserver: id, State: chunk.InSync})
	}
	common := 7
	old, converting, moving, converted := wire.Heartbeat{Format: 6}, wire.Heartbeat{Format: 6, Converting: true}, wire.Heartbeat{Format: 7, Converting: true}, wire.Heartbeat{Format: 7}
	heartbeat := func(when string, id chunk.ChunkserverID, sign wire.Heartbeat, want bool) {
		t.Helper()
		sessions[id].Sign = sign
		if got := c.permit(id, common, sessions, copysets); got != want {
			t.Fatalf("%s: permit for chunkserver %d = %v, want %v", when, id, got, want)
		}
	}
	heartbeat("before all have reported", 1, old, false)
	heartbeat("before all have reported", 2, old, false)
	common = 6
	heartbeat("while one supports only format 6", 3, old, false)
	common = 7
	heartbeat("when all is well", 1, old, true)
	heartbeat("while a permit is on its way", 2, old, false)
	heartbeat("after it could not start", 1, old, false)
	heartbeat("after the first could not start", 2, old, true)
	heartbeat("once it has started", 2, converting, false)
	c = conversions{}
	heartbeat("from a new leader", 1, old, false)
	heartbeat("while it moves data", 2, moving, false)
	heartbeat("while another moves data", 3, old, false)
	heartbeat("when it is done", 2, converted, false)

	members := copysets[0].Members
	members[1].State = chunk.Syncing
	heartbeat("while a replica is syncing", 3, old, false)
	members[1].State = chunk.InSync
	copysets[0].Members = members[1:]
	heartbeat("while a replica is missing", 3, old, false)
	copysets[0].Members = nil
	heartbeat("after a metadata restore", 3, old, false)
	copysets[0].Members = members
	heartbeat("when all is well again", 3, old, true)
}

// A disk that replaces a dead one gets the format of the others, although the dead one's is unknown.
func TestReplacementGetsTheClusterFormat(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ others, supported, want int }{{7, 7, 7}, {6, 7, 6}, {7, 6, 6}, {0, 7, 0}} {
		other, replacement := fleet.NewSession(), fleet.NewSession()
		other.Sign.Format, replacement.Said.Format = test.others, test.supported
		if got := usableFormat(replacement, 0, map[chunk.ChunkserverID]*fleet.Session{1: other, 4: replacement}); got != test.want {
			t.Errorf("others have format %d, it supports %d: usable format = %d, want %d", test.others, test.supported, got, test.want)
		}
	}
}
