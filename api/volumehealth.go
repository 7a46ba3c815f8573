package api

import (
	"slices"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
)

// copysetCache is implemented by a Metadata that has the configurations in memory.
type copysetCache interface {
	// Copysets returns the configurations of all copysets, indexed by ID.
	Copysets() ([]chunk.Copyset, error)
}

// A condition is the health of a volume, and the reason if it is at risk. It is zero if that is unknown.
type condition struct {
	health client.VolumeHealth
	risk   string
}

// volumeHealth returns a function that tells the condition of a volume. It
// examines each range of copysets once, however many volumes it stores.
func volumeHealth(m Metadata, s *fsm.State) func(fsm.Volume) condition {
	unknown := func(fsm.Volume) condition { return condition{} }
	cache, ok := m.(copysetCache)
	if !ok {
		return unknown
	}
	copysets, err := cache.Copysets()
	if err != nil {
		return unknown
	}
	presences, err := m.Presences()
	if err != nil {
		return unknown
	}
	disks, known := poolDisks(s, presences), make(map[chunk.CopysetRange]condition)
	return func(v fsm.Volume) condition {
		r := s.RangeOf(v)
		if _, done := known[r]; !done {
			c := condition{health: rangeHealth(r.Of(copysets), disks)}
			if c.health == client.VolumeAtRisk {
				c.risk = riskOf(r.Of(copysets), disks)
			}
			known[r] = c
		}
		return known[r]
	}
}

// poolDisks returns all chunkservers, with the leader's view of each.
func poolDisks(s *fsm.State, presences map[chunk.ChunkserverID]cluster.Presence) map[chunk.ChunkserverID]poolDisk {
	disks := make(map[chunk.ChunkserverID]poolDisk)
	for _, cs := range s.Chunkservers() {
		disks[cs.ID] = poolDisk{new(presences[cs.ID]), cs.Class, cs.Host, cs.Draining}
	}
	return disks
}

// rangeHealth returns the health of the volumes that are stored in some copysets.
func rangeHealth(copysets []chunk.Copyset, disks map[chunk.ChunkserverID]poolDisk) client.VolumeHealth {
	counts, full, survives := client.Pool{Copysets: len(copysets)}, false, true
	for _, set := range copysets {
		full = countCopyset(&counts, set, disks) || full
		survives = survives && survivesMachine(set, disks)
	}
	return doctor.VolumeHealthOf(counts, full, survives)
}

// riskOf returns why the first endangered one of some copysets would not survive the loss of a machine.
func riskOf(copysets []chunk.Copyset, disks map[chunk.ChunkserverID]poolDisk) string {
	i := slices.IndexFunc(copysets, func(set chunk.Copyset) bool { return !survivesMachine(set, disks) })
	set, serving, hosts := copysets[i], 0, make(map[string]bool)
	for _, m := range set.Members {
		if d := disks[m.Chunkserver]; d.serves(set, m) {
			serving++
			hosts[d.host] = true
		}
	}
	switch {
	case set.ReplicaCount() == 1:
		return "its pool has one replica"
	case serving < set.ReplicaCount():
		return "replicas are down or out of sync"
	case len(hosts) == 1:
		return "all replicas are on one machine"
	}
	return "two replicas share a machine"
}

// survivesMachine reports whether a copyset would accept writes after the loss of any one machine.
func survivesMachine(set chunk.Copyset, disks map[chunk.ChunkserverID]poolDisk) bool {
	hosts := make([]string, 0, 4)
	for _, m := range set.Members {
		if d := disks[m.Chunkserver]; d.serves(set, m) {
			hosts = append(hosts, d.host)
		}
	}
	for _, lost := range hosts {
		left := 0
		for _, host := range hosts {
			if host != lost {
				left++
			}
		}
		if left < set.WriteMinimum() {
			return false
		}
	}
	return len(hosts) > 0
}
