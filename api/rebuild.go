package api

import (
	"math"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
)

// limitRebuild sets the rates at which chunkservers receive data for resyncs.
func limitRebuild(p *params) operation {
	return just(fsm.LimitRebuild{Rebuild: p.number("Rebuild", math.MaxInt64, 0), Rebalance: p.number("Rebalance", math.MaxInt64, 0)})
}

// plannedCopysets returns all copysets with the replica counts of their pools, which they adopt one
// by one when a count is raised.
func plannedCopysets(s *fsm.State) (all []chunk.Copyset) {
	for _, p := range s.AllPools() {
		for _, set := range s.Copysets(p.Name) {
			set.SetReplicaCount(max(set.ReplicaCount(), p.Replicas))
			all = append(all, set)
		}
	}
	return all
}

// renderRebuild estimates the progress of all resyncs. It returns nil if none is running.
// Chunkservers know the size of only the resyncs that have started, so the others count as average.
func renderRebuild(copysets []chunk.Copyset, chunkservers []fsm.Chunkserver, presences map[chunk.ChunkserverID]cluster.Presence) *client.Rebuild {
	draining := make(map[chunk.ChunkserverID]bool)
	for _, cs := range chunkservers {
		draining[cs.ID] = cs.Draining
	}
	var r client.Rebuild
	running, replicas := false, 0
	for _, set := range copysets {
		inSync, staying, syncing := 0, 0, 0
		for _, m := range set.Members {
			switch m.State {
			case chunk.Syncing:
				syncing++
			case chunk.InSync:
				if inSync++; !draining[m.Chunkserver] {
					staying++
				}
			}
		}
		if wanted := max(syncing, set.ReplicaCount()-staying); wanted > 0 && inSync > 0 {
			running, replicas = running || syncing > 0, replicas+wanted
			r.Copysets++
			r.Missing = r.Missing || inSync < set.ReplicaCount()
		}
	}
	if !running {
		return nil
	}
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
