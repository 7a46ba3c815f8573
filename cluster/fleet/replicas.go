package fleet

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// This file has the rules for copysets with one or two replicas, and for changing the count.
//
// With two replicas, either member may continue alone, but its writes are then on one disk. So only
// a fault that would otherwise block all I/O takes the other member out: a failure, a partition, or
// a disk that hangs. A full or slow member stays in sync.

const (
	// redundant is the number of in-sync members with which a disk failure loses no data.
	redundant = 2

	// hungAfter is how long a member must be reported as lagging, which means that it makes no
	// progress at all, before its disk counts as failed rather than slow. Together with the time
	// until the report, it is well below the 30 s after which Linux times out a block request.
	hungAfter = 12 * time.Second
)

// lowerCount lowers a copyset's replica count, and so its write minimum, to that of its pool. The
// surplus members leave in later steps. That ends the marks of current members, so it waits until the
// copyset no longer depends on them.
func (o *outlook) lowerCount(config chunk.Copyset) (next chunk.Copyset, ok bool) {
	wanted := o.wanted(config)
	if wanted >= config.ReplicaCount() {
		return config, false
	}
	if primary := o.judge(config, memberOf(config, config.Primary)); config.HasCurrent() && !primary.sound() {
		return config, false
	}
	config.SetReplicaCount(wanted)
	return config, true
}

// raiseCount raises a copyset's replica count toward that of its pool, as far as members are in
// sync and present. Raising it earlier would raise the write minimum too, and block writes.
func (o *outlook) raiseCount(config chunk.Copyset) (next chunk.Copyset, ok bool) {
	reached := min(o.wanted(config), countInSync(config))
	if reached <= config.ReplicaCount() || !o.isIdle(config) {
		return config, false
	}
	config.SetReplicaCount(reached)
	return config, true
}

// canJoin reports whether a new member would reach the members that it needs.
func (o *outlook) canJoin(config chunk.Copyset, id chunk.ChunkserverID) bool {
	return !o.partitioned(config.Primary, id) && !o.splits(config, id)
}

// splits reports whether a chunkserver is partitioned from an in-sync member of a copyset with a write
// minimum of one. If a move left only those two, one would be taken out. A full member does not count, because
// it is the one that leaves.
func (o *outlook) splits(config chunk.Copyset, id chunk.ChunkserverID) bool {
	return config.WriteMinimum() == 1 && slices.ContainsFunc(config.Members, func(m chunk.Member) bool {
		return m.State == chunk.InSync && o.partitioned(m.Chunkserver, id) && o.chunkservers[m.Chunkserver].space < marginal
	})
}

// hung returns the replicas that their primaries have reported as lagging for hungAfter, without
// interruption.
func (f *Fleet) hung(now time.Time, reports map[chunk.CopysetID]wire.Report) (replicas map[copyID]bool) {
	if now.Sub(f.stallsSeen) >= stalledAfter {
		f.stalls = nil // a replica may have made progress and lagged again since
	}
	f.stallsSeen = now
	var stalls map[copyID]time.Time
	for _, r := range reports {
		if r.Epoch != f.copysets[r.Copyset].Epoch {
			continue
		}
		for _, id := range r.Lagging {
			c := copyID{r.Copyset, id}
			set(&stalls, c, cmp.Or(f.stalls[c], now))
			if f.Silent(now, stalls[c]) >= hungAfter {
				set(&replicas, c, true)
			}
		}
	}
	f.stalls = stalls
	return replicas
}

// rankSurvivors numbers the chunkservers in the order in which they survive a partition. It returns
// nil if there is no partition.
//
// The order is by machine and the same for all copysets. Otherwise each of two machines would hold
// the only current replica of half the data, and the loss of either would damage every volume. A
// machine that is cut off from fewer others comes first, and then one that already has more sole
// replicas. The first decision thereby fixes the order for later reports and later leaders.
func (o *outlook) rankSurvivors(configs []chunk.Copyset) map[chunk.ChunkserverID]int {
	partitions := o.partitions()
	if len(partitions) == 0 {
		return nil
	}
	unreached := make(map[string]map[string]bool) // by machine
	for id, others := range partitions {
		host := o.chunkservers[id].host
		if unreached[host] == nil {
			unreached[host] = make(map[string]bool)
		}
		for _, other := range others {
			unreached[host][o.chunkservers[other].host] = true
		}
	}
	sole := make(map[string]int) // by machine
	for _, config := range configs {
		if config.ReplicaCount() > 1 && countInSync(config) == 1 {
			sole[o.chunkservers[config.Primary].host]++
		}
	}
	order := slices.SortedFunc(maps.Keys(partitions), func(a, b chunk.ChunkserverID) int {
		at, bt := o.chunkservers[a].host, o.chunkservers[b].host
		return cmp.Or(len(unreached[at])-len(unreached[bt]), sole[bt]-sole[at], cmp.Compare(at, bt), cmp.Compare(a, b))
	})
	precedence := make(map[chunk.ChunkserverID]int, len(order))
	for i, id := range order {
		precedence[id] = i
	}
	return precedence
}
