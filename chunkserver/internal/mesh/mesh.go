// Package mesh chooses the spare connections of a chunkserver: those that it keeps even without a shared copyset.
//
// Pings on these connections tell the leader of a partition before it moves a replica across it. In a small
// cluster, each chunkserver connects to all others. In a large one that would take too much memory. Partitions
// separate machines, so a few chunkservers of each machine then represent it.
package mesh

import (
	"maps"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/hosts"
)

// MaxSpares bounds the spare connections that the chunkservers of one machine open together.
const MaxSpares = 1024

// Spares returns the chunkservers to which self keeps spare connections. addresses lists the whole cluster.
//
// It skips the silent chunkservers, so that others of the same machine take their place. If that machine is
// unreachable, the caller thus finds one of its chunkservers after the other silent.
//
// The result begins with the newest chunkservers of self's machine and of the next machines by name, because
// package netprobe needs those.
func Spares(self chunk.ChunkserverID, addresses map[chunk.ChunkserverID]string, silent map[chunk.ChunkserverID]bool) []chunk.ChunkserverID {
	machines := machinesFrom(hosts.Of(addresses[self]), addresses)
	ineligible := func(id chunk.ChunkserverID) bool { return id == self || silent[id] }

	// The largest machine sets the limit for all, so that small machines do not flood it with their connections.
	mostDrives := 1
	for i, drives := range machines {
		mostDrives = max(mostDrives, len(drives))
		machines[i] = slices.DeleteFunc(drives, ineligible)
	}
	limit := MaxSpares / mostDrives

	var spares []chunk.ChunkserverID
	for rank := range mostDrives {
		for _, drives := range machines {
			if len(spares) == limit {
				return spares
			}
			if rank < len(drives) {
				spares = append(spares, drives[rank])
			}
		}
	}
	return spares
}

// machinesFrom returns the chunkservers of each machine, newest first. The machines are in
// the order of their names, which starts at first and wraps around.
func machinesFrom(first string, addresses map[chunk.ChunkserverID]string) [][]chunk.ChunkserverID {
	byHost := make(map[string][]chunk.ChunkserverID)
	for id, address := range addresses {
		host := hosts.Of(address)
		byHost[host] = append(byHost[host], id)
	}

	var machines [][]chunk.ChunkserverID
	for _, name := range hosts.Ring(maps.Keys(byHost), first) {
		drives := byHost[name]
		slices.Sort(drives)
		slices.Reverse(drives)
		machines = append(machines, drives)
	}
	return machines
}
