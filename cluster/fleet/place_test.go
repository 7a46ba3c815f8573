package fleet

import (
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

const (
	copies   = 3
	poolSize = 64
)

// among returns the fleet of connected chunkservers.
func among(sessions map[chunk.ChunkserverID]*Session) *Fleet {
	f := New(Config{Copies: copies, Copysets: poolSize})
	f.sessions = sessions
	return f
}

func place(sessions map[chunk.ChunkserverID]*Session) []chunk.Copyset {
	return among(sessions).placePool()
}

// registered are the sessions of chunkservers 1 to n, with incarnations of a
// hundred times their ids.
func registered(n int) map[chunk.ChunkserverID]*Session {
	present := make(map[chunk.ChunkserverID]*Session)
	for id := chunk.ChunkserverID(1); int(id) <= n; id++ {
		present[id] = &Session{Chunkserver: fsm.Chunkserver{ID: id, Incarnation: chunk.Incarnation(100 * id)}}
	}
	return present
}

func TestPoolIsSpreadEvenly(t *testing.T) {
	t.Parallel()
	for _, n := range []int{3, 4, 7} {
		primaries, members := make(map[chunk.ChunkserverID]int), make(map[chunk.ChunkserverID]int)
		for i, config := range place(registered(n)) {
			if config.ID != chunk.CopysetID(i) || config.Epoch != 1 {
				t.Fatalf("copyset %d: id %d, epoch %d", i, config.ID, config.Epoch)
			}
			seen := make(map[chunk.ChunkserverID]bool)
			for _, m := range config.Members {
				if m.State != chunk.InSync || m.Incarnation != chunk.Incarnation(100*m.Chunkserver) || seen[m.Chunkserver] {
					t.Fatalf("copyset %d: member %+v", i, m)
				}
				seen[m.Chunkserver] = true
				members[m.Chunkserver]++
			}
			if len(seen) != copies {
				t.Fatalf("copyset %d has %d members", i, len(seen))
			}
			primaries[config.Primary]++
		}
		for id := chunk.ChunkserverID(1); int(id) <= n; id++ {
			if got := primaries[id]; got < poolSize/n || got > poolSize/n+1 {
				t.Errorf("%d chunkservers: chunkserver %d is the primary of %d copysets", n, id, got)
			}
			if got := members[id]; got < copies*poolSize/n-copies || got > copies*poolSize/n+copies {
				t.Errorf("%d chunkservers: chunkserver %d is in %d copysets", n, id, got)
			}
		}
	}
}
