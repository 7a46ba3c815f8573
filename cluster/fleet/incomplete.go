package fleet

import (
	"maps"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A replica is incomplete if it has lost index records to corruption. Replicas restore such records among
// themselves, unless a member runs version 0.3.0. The leader then takes the replica out, so that it is resynced.

// incompletePause is the minimum time between two resyncs of a copyset for lost index records. The
// report that asked for the first may be outdated, or the disk may keep losing records.
const incompletePause = time.Minute

// takeOutIncomplete returns the configurations that take incomplete replicas out.
func (f *Fleet) takeOutIncomplete(now time.Time) (next []chunk.Copyset) {
	var reported map[chunk.CopysetID]bool
	for _, s := range f.sessions {
		for _, id := range s.Sign.Incomplete {
			if int(id) < len(f.copysets) && now.Sub(f.incompleteOut[id]) >= incompletePause {
				set(&reported, id, true)
			}
		}
	}
	if len(reported) == 0 {
		return nil
	}
	for _, id := range slices.Sorted(maps.Keys(reported)) {
		if config, ok := f.last.withoutIncomplete(f.copysets[id]); ok {
			next = append(next, config)
			set(&f.incompleteOut, id, now)
		}
	}
	return next
}

// withoutIncomplete returns config with one incomplete member out, and an intact one as the primary. ok is
// false unless the copyset has all its replicas, and no other fault.
func (o *outlook) withoutIncomplete(config chunk.Copyset) (next chunk.Copyset, ok bool) {
	var intact, incomplete []chunk.ChunkserverID
	for _, listed := range config.Members {
		switch m := o.judge(config, listed); {
		case m.data != inSync, !m.sound(), m.incarnation != m.Incarnation:
			return next, false
		case slices.Contains(m.incomplete, config.ID):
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
