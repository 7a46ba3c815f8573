package coordinator

import (
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster/fleet"
)

// incompletePause is the minimum time between two resyncs of a copyset for lost index records. The
// report that asked for the first may be outdated, or the disk may keep losing records.
const incompletePause = time.Minute

// incompleteReplicas gets replicas resynced that have lost index records to corruption, in
// copysets with a member of version 0.3.0. Later versions restore records among themselves.
type incompleteReplicas struct {
	takenOut map[chunk.CopysetID]time.Time
}

// takeOut returns the next configurations. It changes only copysets in which every replica is in sync
// and connected, and in which an intact one can be the primary.
func (r *incompleteReplicas) takeOut(now time.Time, sessions map[chunk.ChunkserverID]*fleet.Session, copysets []chunk.Copyset) (next []chunk.Copyset) {
	for _, s := range sessions {
		for _, id := range s.Sign.Incomplete {
			if int(id) >= len(copysets) || now.Sub(r.takenOut[id]) < incompletePause {
				continue
			}
			if config, ok := withoutIncomplete(copysets[id], sessions); ok {
				if r.takenOut == nil {
					r.takenOut = make(map[chunk.CopysetID]time.Time)
				}
				next, r.takenOut[id] = append(next, config), now
			}
		}
	}
	return next
}

// withoutIncomplete returns config with one incomplete member out, and an intact one as the primary.
func withoutIncomplete(config chunk.Copyset, sessions map[chunk.ChunkserverID]*fleet.Session) (next chunk.Copyset, ok bool) {
	var intact, incomplete []chunk.ChunkserverID
	for _, m := range config.Members {
		switch s := sessions[m.Chunkserver]; {
		case m.State != chunk.InSync || s == nil || s.Said.Incarnation != m.Incarnation:
			return next, false
		case slices.Contains(s.Sign.Incomplete, config.ID):
			incomplete = append(incomplete, m.Chunkserver)
		default:
			intact = append(intact, m.Chunkserver)
		}
	}
	if len(intact) == 0 || len(incomplete) == 0 || len(config.Members) < config.ReplicaCount() {
		return next, false
	}
	next = config
	next.Epoch, next.Members = config.Epoch+1, slices.Clone(config.Members)
	next.Member(incomplete[0]).State = chunk.Out
	if !slices.Contains(intact, next.Primary) {
		next.Primary = intact[0]
	}
	return next, true
}
