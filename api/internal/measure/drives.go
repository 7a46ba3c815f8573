package measure

import (
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/copyspace"
	"github.com/localsnap/localsnap/fsm"
)

// poolDisk is a chunkserver with the leader's view of it. It is copied for each replica, so it must stay small.
type poolDisk struct {
	presence    *cluster.Presence // nil for an unknown chunkserver
	class, host string
	draining    bool
}

// poolDisks returns all chunkservers, with the leader's view of each.
func poolDisks(s *fsm.State, presences map[chunk.ChunkserverID]cluster.Presence) map[chunk.ChunkserverID]poolDisk {
	disks := make(map[chunk.ChunkserverID]poolDisk)
	for _, cs := range s.Chunkservers() {
		disks[cs.ID] = poolDisk{new(presences[cs.ID]), cs.Class, cs.Host, cs.Draining}
	}
	return disks
}

func (d poolDisk) mayBeUp() bool {
	return d.presence != nil && (d.presence.Connected || d.presence.Unheard)
}

// serves reports whether the chunkserver, as member m of a copyset, is in sync and not known to be down.
func (d poolDisk) serves(set chunk.Copyset, m chunk.Member) bool {
	return m.State == chunk.InSync && d.mayBeUp() && !isBehind(d.presence, set.ID)
}

// isBehind reports whether a chunkserver has only an older copy of its replica of a copyset.
func isBehind(p *cluster.Presence, id chunk.CopysetID) bool {
	_, found := slices.BinarySearch(p.Behind, id)
	return found
}

// drivesOf returns the drives that store some copysets, and have reported their space.
func drivesOf(copysets []chunk.Copyset, disks map[chunk.ChunkserverID]poolDisk) (drives []copyspace.Drive) {
	replicas := make(map[chunk.ChunkserverID]int)
	for _, set := range copysets {
		for _, m := range set.Members {
			if m.State != chunk.Out {
				replicas[m.Chunkserver]++
			}
		}
	}
	for id, n := range replicas {
		d := disks[id].presence
		if d == nil || !d.Connected {
			continue
		}
		if d.Full || d.Used+d.Free > 0 {
			drives = append(drives, copyspace.Drive{Used: d.Used, Free: d.Free, Margin: d.Margin, Replicas: n})
		}
	}
	return drives
}

// Drives returns the space of the connected drives that store some copysets.
func (c Cluster) Drives(copysets []chunk.Copyset) []copyspace.Drive {
	return drivesOf(copysets, poolDisks(c.state, c.presences))
}
