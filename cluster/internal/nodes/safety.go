package nodes

import (
	"cmp"
	"slices"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/quote"
)

// tolerantServers is the least number of metadata servers that tolerates a failure.
const tolerantServers = 3

var errRestoring = refuse("the cluster was restored and is waiting for its drives: run localsnap doctor to list them")

// current reports whether a member is running and has every acknowledged write.
func (v *View) current(config chunk.Copyset, m chunk.Member) bool {
	cs := v.chunkserver(m.Chunkserver)
	return m.State == chunk.InSync && cs.present && cs.incarnation == m.Incarnation && !slices.Contains(cs.behind, config.ID)
}

// countCurrent counts the current members of a copyset whose drives count.
func (v *View) countCurrent(config chunk.Copyset, counts func(*drive) bool) (n int) {
	for _, m := range config.Members {
		n += count(v.current(config, m) && counts(v.chunkserver(m.Chunkserver).drive))
	}
	return n
}

// dependable reports whether no job may stop a node at any moment.
func (v *View) dependable(n *node) bool { return !v.inMaintenance(n) && !v.restarting(n) }

// checkDowntime returns an error if I/O or the API would pause while a node is down.
func (v *View) checkDowntime(n *node) error {
	const next = "or accept a pause with --allow-pause"
	if n.server != nil && n.server.Voter {
		voters, running := 0, 0
		for _, other := range v.nodes {
			if s := other.server; s != nil && s.Voter {
				voters++
				running += count(other != n && s.helpsQuorum() && v.dependable(other))
			}
		}
		if running <= voters/2 {
			return refuse("without %s, %d of %s would be available, which is no quorum: %s, %s", n.Name, running, english.Plural(voters, "metadata server", ""), v.remedy(n, "add servers"), next)
		}
	}
	for _, config := range v.copysets {
		affected := slices.ContainsFunc(config.Members, func(m chunk.Member) bool {
			return m.State == chunk.InSync && v.chunkserver(m.Chunkserver).drive.node == n
		})
		others := v.countCurrent(config, func(d *drive) bool { return d.node != n && v.dependable(d.node) })
		if affected && others < config.WriteMinimum() {
			return refuse("without %s, some data would have too few replicas for writes: %s, %s", n.Name, v.remedy(n, "wait for any resync, add machines or replicas"), next)
		}
	}
	return nil
}

// remedy names what makes a node indispensable: another node or drive that is unavailable, or otherwise
// the size of the cluster.
func (v *View) remedy(n *node, otherwise string) string {
	for _, other := range v.nodes {
		switch {
		case other == n:
		case v.inMaintenance(other):
			return "first run localsnap node maintenance " + quote.Argument(other.Name) + " --end"
		case v.restarting(other):
			return "wait for the restart of " + other.Name
		case other.server != nil && !other.server.Healthy:
			return "first start or replace " + other.Name
		case other.server != nil && other.server.CatchingUp:
			return "wait until the metadata server of " + other.Name + " has caught up"
		}
		for _, d := range other.drives {
			if other != n && d.cs != nil && !d.cs.present && d.cs.replicas > 0 {
				return "first repair or replace drive " + d.name()
			}
		}
	}
	return otherwise
}

// checkServerRemoval returns an error if the metadata servers need that of a node. replacements is the
// number of servers that will join.
func (v *View) checkServerRemoval(n *node, removal fsm.Removal, replacements int) error {
	if n.server == nil || !n.server.Voter {
		return nil
	}
	voters, running, staying := 0, 0, replacements
	for _, other := range v.nodes {
		if s := other.server; s != nil && other != n {
			voters += count(s.Voter)
			running += count(s.helpsQuorum() && v.dependable(other))
			staying += count(!other.retiring() && (s.Voter || s.Healthy))
		}
	}
	if running <= voters/2 || staying == replacements {
		return refuse("without %s, the metadata servers would have no quorum: %s", n.Name, v.remedy(n, "first add a node with the role server"))
	}
	if staying < tolerantServers && removal != fsm.DegradingRemoval {
		return refuse("without %s, %s would remain, and no failure could be tolerated: first add a node with the role server, or accept that with --allow-degraded", n.Name, english.Plural(staying, "metadata server", ""))
	}
	return nil
}

// checkPlacement forecasts the moves of all drives that are draining, and of those in requested. It
// returns the first obstacle of each drive. retiring is the node that would leave with them, or nil.
func (v *View) checkPlacement(requested map[*drive]fsm.Removal, retiring *node) map[*drive]error {
	leaving := make(map[chunk.ChunkserverID]fsm.Removal)
	for id, cs := range v.chunkservers {
		if removal, asked := requested[cs.drive]; asked || cs.Draining {
			leaving[id] = cmp.Or(removal, cs.Removal)
		}
	}
	if len(leaving) == 0 {
		return nil
	}
	stays := func(m chunk.Member) bool {
		_, leaves := leaving[m.Chunkserver]
		return !leaves
	}
	forecast, obstacles := v.forecast.Without(leaving), make(map[*drive]error)
	for _, config := range v.copysets {
		next := config
		for _, m := range config.Members {
			if stays(m) {
				continue
			}
			d := v.chunkserver(m.Chunkserver).drive
			err := v.checkCurrent(config, d)
			if err == nil && len(only(next, stays).Members) < config.ReplicaCount() {
				var obstacle fleet.Obstacle
				next, obstacle = forecast.Move(next, m.Chunkserver, v.replicaSize(config, d))
				err = v.checkObstacle(obstacle, only(next, stays), d, leaving[m.Chunkserver], retiring)
			}
			obstacles[d] = cmp.Or(obstacles[d], err)
		}
	}
	return obstacles
}

// only returns config with the members that satisfy keep.
func only(config chunk.Copyset, keep func(chunk.Member) bool) chunk.Copyset {
	config.Members = slices.DeleteFunc(slices.Clone(config.Members), func(m chunk.Member) bool { return !keep(m) })
	return config
}

// checkObstacle returns an error unless a removal can continue. rest has the members that would remain.
func (v *View) checkObstacle(obstacle fleet.Obstacle, rest chunk.Copyset, from *drive, removal fsm.Removal, retiring *node) error {
	class, where := cmp.Or(v.classOf(rest.ID), fsm.DefaultClass), "a new machine"
	if from.node != retiring {
		where = from.node.Name + " or to " + where
	}
	switch {
	case obstacle == fleet.NoObstacle:
	case obstacle == fleet.NoSpace:
		return refuse("the other drives have too little space for the replicas of %s: first add a drive of class %s, or delete data", from.name(), class)
	case obstacle == fleet.NoSpread:
		return refuse("without %s, some replicas would share a machine or zone: first add a drive of class %s to %s, or accept that with --allow-degraded", from.name(), class, where)
	case removal != fsm.DegradingRemoval:
		return refuse("no other drive can take the replicas of %s: first add a drive of class %s to %s, or accept fewer replicas with --allow-degraded", from.name(), class, where)
	case v.countCurrent(rest, func(d *drive) bool { return v.dependable(d.node) }) < rest.WriteMinimum():
		return refuse("without %s, some data would have too few replicas for writes: %s", from.name(), v.remedy(from.node, "first add a drive of class "+class))
	}
	return nil
}

// checkCurrent returns an error if no replica of a copyset can be copied.
func (v *View) checkCurrent(config chunk.Copyset, from *drive) error {
	if v.countCurrent(config, func(*drive) bool { return true }) > 0 {
		return nil
	}
	return refuse("some data has no current replica that is running, so %s may be needed: start the drives that are down or, if they are lost, see localsnap copyset accept-loss --help", from.name())
}

func (v *View) classOf(id chunk.CopysetID) string {
	if i := slices.IndexFunc(v.pools, func(p fsm.Pool) bool { return p.Contains(id) }); i >= 0 {
		return v.pools[i].Class
	}
	return ""
}

// replicaSize estimates the bytes of a replica, as the average on its drive or else on the primary's.
func (v *View) replicaSize(config chunk.Copyset, on *drive) float64 {
	cs := on.cs
	if !cs.connected {
		cs = v.chunkserver(config.Primary)
	}
	return float64(cs.occupied) / float64(max(1, cs.replicas))
}

// checkErase returns an error unless the cluster can do without a store.
func (v *View) checkErase(store string) error {
	if v.restoring {
		return errRestoring
	}
	if v.unaccepted {
		return fsm.ErrUnaccepted
	}
	d := v.drive(store)
	known := d != nil && d.cs != nil
	if known && d.cs.lastCopy {
		return refuse("store %s may have the last copy of unreadable data: start its drive, or run localsnap drive remove %s", store, quote.Argument(d.name()))
	}
	for _, config := range v.copysets {
		// A store that the cluster rejects may hold a replica of any copyset.
		if known && config.Member(d.cs.ID) == nil {
			continue
		}
		needed := 1
		if known && v.current(config, *config.Member(d.cs.ID)) {
			needed = config.WriteMinimum()
		}
		if others := v.countCurrent(config, func(other *drive) bool { return other != d }); others < needed {
			return refuse("store %s may be needed: some data has %d of %d in-sync replicas running elsewhere; start the other drives, and wait for their resync", store, others, needed)
		}
	}
	return nil
}

// checkAdopt returns an error if the cluster has removed one of its stores. A removal leaves no record, and
// restored metadata lacks the newer stores too. So an unknown store is accepted while it may be needed.
func (v *View) checkAdopt(store string) error {
	if d := v.drive(store); d != nil && d.cs != nil || v.checkErase(store) != nil {
		return nil
	}
	return refuse("store %s was removed from the cluster: erase it before you add its drive", store)
}
