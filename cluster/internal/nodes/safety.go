package nodes

import (
	"cmp"
	"slices"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/quote"
)

const (
	// headroomShare is the inverse of the fraction of a drive that a removal must leave free, as in
	// package fleet.
	headroomShare = 8
	// tolerantServers is the least number of metadata servers that tolerates a failure.
	tolerantServers = 3
)

var errRestoring = refuse("the cluster was restored and is waiting for its chunkservers: run localsnap doctor to list them")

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
				running += count(other != n && s.Healthy && v.dependable(other))
			}
		}
		if running <= voters/2 {
			return refuse("without %s, %d of %s would be available, which is no quorum: %s, %s", n.Name, running, english.Plural(voters, "metadata server", ""), v.remedy(n, "add servers"), next)
		}
	}
	short := 0
	for _, config := range v.copysets {
		affected := slices.ContainsFunc(config.Members, func(m chunk.Member) bool {
			return m.State == chunk.InSync && v.chunkserver(m.Chunkserver).drive.node == n
		})
		others := v.countCurrent(config, func(d *drive) bool { return d.node != n && v.dependable(d.node) })
		short += count(affected && others < config.WriteMinimum())
	}
	if short > 0 {
		return refuse("without %s, %s would have too few replicas for writes: %s, %s", n.Name, english.Plural(short, "copyset", ""), v.remedy(n, "wait for any resync, add machines or replicas"), next)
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
			running += count(s.Voter && s.Healthy && v.dependable(other))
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

// checkPlacement simulates the moves of all drives that are draining, and of those in requested. It
// returns the first obstacle of each drive. retiring is the node that would leave with them, or nil.
func (v *View) checkPlacement(requested map[*drive]fsm.Removal, retiring *node) map[*drive]error {
	p := placement{View: v, retiring: retiring, leaving: make(map[*drive]fsm.Removal), spare: make(map[*drive]float64)}
	for _, n := range v.nodes {
		for _, d := range n.drives {
			switch removal, asked := requested[d]; {
			case d.cs == nil:
			case asked:
				p.leaving[d] = removal
			case d.cs.Draining:
				p.leaving[d] = d.cs.Removal
			case d.cs.present:
				p.targets = append(p.targets, d)
				p.spare[d] = float64(d.cs.free) - float64(d.cs.used+d.cs.free)/headroomShare
			}
		}
	}
	if len(p.leaving) == 0 {
		return nil
	}
	obstacles := make(map[*drive]error)
	for _, config := range v.copysets {
		var staying, leaving []*drive
		for _, m := range config.Members {
			d := v.chunkserver(m.Chunkserver).drive
			if _, leaves := p.leaving[d]; leaves {
				leaving = append(leaving, d)
			} else if d.cs != nil {
				staying = append(staying, d)
			}
		}
		for i, d := range leaving {
			to, err := p.relocate(config, d, staying, leaving[i+1:])
			if to != nil {
				staying = append(staying, to)
			}
			obstacles[d] = cmp.Or(obstacles[d], err)
		}
	}
	return obstacles
}

// A placement tracks the space of the drives while moves are simulated.
type placement struct {
	*View
	leaving  map[*drive]fsm.Removal
	retiring *node
	targets  []*drive
	spare    map[*drive]float64 // bytes of each target beyond its headroom
}

// whereToAdd names the machines on which a new drive could take over from one that leaves.
func (p *placement) whereToAdd(from *drive) string {
	if from.node == p.retiring {
		return "a new machine"
	}
	return from.node.Name + " or to a new machine"
}

// relocate returns the drive that takes over the replica on from, or nil if none has to. The members in
// later leave too, but have not been relocated yet.
func (p *placement) relocate(config chunk.Copyset, from *drive, staying, later []*drive) (*drive, error) {
	if err := p.checkCurrent(config, from); err != nil || len(staying) >= config.ReplicaCount() {
		return nil, err
	}
	class, degrading := p.classOf(config.ID), p.leaving[from] == fsm.DegradingRemoval
	others := slices.Concat(staying, later)
	var best *drive
	narrower := false
	for _, d := range p.targets {
		switch {
		case d.cs.Class != class || slices.Contains(staying, d):
		case !degrading && narrows(from, d, others):
			narrower = true
		case best == nil || p.spare[d] > p.spare[best]:
			best = d
		}
	}
	class = cmp.Or(class, fsm.DefaultClass)
	switch size := p.replicaSize(config, from); {
	case best != nil && p.spare[best] >= size:
		p.spare[best] -= size
		return best, nil
	case best != nil:
		return nil, refuse("the other drives have too little space for the replicas of %s: first add a drive of class %s, or delete data", from.name(), class)
	case narrower:
		return nil, refuse("without %s, some replicas would share a machine or zone: first add a drive of class %s to %s, or accept that with --allow-degraded", from.name(), class, p.whereToAdd(from))
	case !degrading:
		return nil, refuse("no other drive can take the replicas of %s: first add a drive of class %s to %s, or accept fewer replicas with --allow-degraded", from.name(), class, p.whereToAdd(from))
	}
	// Members that the simulation has added are not in config.
	added := len(slices.DeleteFunc(slices.Clone(staying), func(d *drive) bool { return config.Member(d.cs.ID) != nil }))
	remaining := added + p.countCurrent(config, func(d *drive) bool { return slices.Contains(staying, d) && p.dependable(d.node) })
	if remaining < config.WriteMinimum() {
		return nil, refuse("without %s, copyset %d would have too few replicas for writes: %s", from.name(), config.ID, p.remedy(from.node, "first add a drive of class "+class))
	}
	return nil, nil
}

// checkCurrent returns an error if no replica of a copyset can be copied.
func (v *View) checkCurrent(config chunk.Copyset, from *drive) error {
	if v.countCurrent(config, func(*drive) bool { return true }) > 0 {
		return nil
	}
	return refuse("copyset %d has no current replica that is running, so %s may be needed: start the drives that are down or, if they are lost, see localsnap copyset accept-loss --help", config.ID, from.name())
}

// narrows reports whether a replica would share more hosts or zones with others on to than on from.
func narrows(from, to *drive, others []*drive) bool {
	hosts, zones := 0, 0
	shares := func(a, b string) int { return count(a != "" && a == b) }
	for _, other := range others {
		hosts += shares(to.cs.Host, other.cs.Host) - shares(from.cs.Host, other.cs.Host)
		zones += shares(to.cs.Zone, other.cs.Zone) - shares(from.cs.Zone, other.cs.Zone)
	}
	return hosts > 0 || zones > 0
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
	return float64(cs.used) / float64(max(1, cs.replicas))
}

// checkErase returns an error unless the cluster can do without a store.
func (v *View) checkErase(store string) error {
	if v.restoring {
		return errRestoring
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
			return refuse("store %s may be needed: copyset %d has %d of %d in-sync replicas running elsewhere; start the other drives, and wait for their resync", store, config.ID, others, needed)
		}
	}
	return nil
}
