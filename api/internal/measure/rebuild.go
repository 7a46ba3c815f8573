package measure

import (
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
)

// A plannedCopyset is a copyset with the settings of its pool, which the copysets adopt one by one.
type plannedCopyset struct {
	chunk.Copyset
	class    string
	restored bool // its replicas may stay in another class
}

// plannedCopysets returns the copysets of all pools.
func plannedCopysets(s *fsm.State) []plannedCopyset {
	copysets := s.AllCopysets()
	all := make([]plannedCopyset, 0, len(copysets))
	for _, p := range s.AllPools() {
		for _, r := range p.Ranges {
			for _, set := range r.Of(copysets) {
				set.SetReplicaCount(max(set.ReplicaCount(), p.Replicas))
				all = append(all, plannedCopyset{set, p.Class, p.Restored})
			}
		}
	}
	return all
}

// renderRebuild estimates the progress of all resyncs. It returns nil if none is running. The leader
// starts only a few at a time, and chunkservers know the size of only those, so the others count as
// average.
func renderRebuild(copysets []plannedCopyset, chunkservers []fsm.Chunkserver, presences map[chunk.ChunkserverID]cluster.Presence) *client.Rebuild {
	known := make(map[chunk.ChunkserverID]fsm.Chunkserver)
	for _, cs := range chunkservers {
		known[cs.ID] = cs
	}
	var r client.Rebuild
	running, replicas := false, 0
	filling := make(map[chunk.ChunkserverID]bool) // receive replicas only for balance
	for _, set := range copysets {
		var syncing []chunk.ChunkserverID
		inSync, staying := 0, 0
		for _, m := range set.Members {
			switch cs := known[m.Chunkserver]; m.State {
			case chunk.Syncing:
				syncing = append(syncing, m.Chunkserver)
			case chunk.InSync:
				inSync++
				if !cs.Draining && (cs.Class == set.class || set.restored) {
					staying++
				}
			}
		}
		if wanted := max(len(syncing), set.ReplicaCount()-staying); wanted > 0 && inSync > 0 {
			running, replicas = running || len(syncing) > 0, replicas+wanted
			r.Copysets++
			r.Missing = r.Missing || inSync < set.ReplicaCount()
		}
		if len(syncing) > 0 && staying >= set.ReplicaCount() {
			filling[syncing[0]] = true
		}
	}
	if !running {
		return nil
	}
	moves := movesToFill(filling, copysets, chunkservers, presences)
	r.Copysets, replicas = min(r.Copysets+moves, len(copysets)), replicas+moves
	sized := 0
	for _, p := range presences {
		r.Done, r.Total, r.Rate = r.Done+p.Rebuild.Received, r.Total+p.Rebuild.Received+p.Rebuild.Left, r.Rate+p.Rebuild.Rate
		sized, replicas = sized+p.Rebuild.Finished+p.Rebuild.Running, replicas-p.Rebuild.Running
	}
	if sized > 0 {
		r.Total += r.Total / uint64(sized) * uint64(max(0, replicas))
	}
	if r.Rate > 0 {
		r.Remaining = uint64(min(float64(r.Total-r.Done)/float64(r.Rate)*1e6, 1<<52))
	}
	return &r
}

// movesToFill estimates how many more replicas some chunkservers will receive until each has the
// share of its class that its capacity warrants. It ignores the host and zone rules.
func movesToFill(filling map[chunk.ChunkserverID]bool, copysets []plannedCopyset, chunkservers []fsm.Chunkserver, presences map[chunk.ChunkserverID]cluster.Presence) (moves int) {
	held, sets, replicas := make(map[chunk.ChunkserverID]int), make(map[string]int), make(map[string]int)
	for _, set := range copysets {
		sets[set.class]++
		replicas[set.class] += set.ReplicaCount()
		for _, m := range set.Members {
			held[m.Chunkserver]++
		}
	}
	size := func(id chunk.ChunkserverID) float64 { return float64(presences[id].Capacity) }
	capacity := make(map[string]float64)
	for _, cs := range chunkservers {
		if !cs.Draining {
			capacity[cs.Class] += size(cs.ID)
		}
	}
	for _, cs := range chunkservers {
		if filling[cs.ID] && capacity[cs.Class] > 0 {
			share := int(float64(replicas[cs.Class]) * size(cs.ID) / capacity[cs.Class])
			moves += max(0, min(share, sets[cs.Class])-held[cs.ID])
		}
	}
	return moves
}
