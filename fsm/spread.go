package fsm

import (
	"cmp"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// The leader moves no replica to its pool's class if that leaves the copyset on fewer machines or
// zones, because the class may have shrunk by mistake. Only an operator can accept that.

// spread counts distinct machines and zones.
type spread struct{ machines, zones int }

func (s spread) covers(other spread) bool {
	return s.machines >= other.machines && s.zones >= other.zones
}

// spreadOf returns the spread of chunkservers. One without a host counts as a machine of its own.
func spreadOf(chunkservers []Chunkserver) spread {
	hosts, zones, unnamed := make(map[string]bool), make(map[string]bool), 0
	for _, cs := range chunkservers {
		if cs.Host == "" {
			unnamed++
		} else {
			hosts[cs.Host] = true
		}
		zones[cs.Zone] = true
	}
	return spread{len(hosts) + unnamed, len(zones)}
}

// classSpread returns the spread of the chunkservers that can receive a pool's replicas.
func (s *State) classSpread(p Pool) spread {
	var class []Chunkserver
	for _, cs := range s.Chunkservers() {
		if cs.Class == p.Class && !cs.Draining {
			class = append(class, cs)
		}
	}
	return spreadOf(class)
}

// widestSpread returns the largest spread of any of a pool's copysets, up to its replica count.
func (s *State) widestSpread(p Pool) (widest spread) {
	known := make(map[chunk.ChunkserverID]Chunkserver)
	for _, cs := range s.Chunkservers() {
		known[cs.ID] = cs
	}
	for _, set := range s.Copysets(p.Name) {
		var members []Chunkserver
		for _, m := range set.Members {
			members = append(members, known[m.Chunkserver])
		}
		n := spreadOf(members)
		widest = spread{max(widest.machines, min(n.machines, p.Replicas)), max(widest.zones, min(n.zones, p.Replicas))}
	}
	return widest
}

// Narrowed reports whether a pool's class spans fewer machines or zones than its replicas do, and than
// an operator has accepted.
func (s *State) Narrowed(p Pool) bool {
	class, now := s.classSpread(p), s.widestSpread(p)
	if p.Machines > 0 {
		now = spread{machines: min(now.machines, p.Machines)}
	}
	return !class.covers(now)
}

// acceptedMachines returns Pool.Machines after c, or an error if c narrows the spread unconfirmed.
func (c SetPool) acceptedMachines(s *State, before, after Pool) (int, error) {
	changed := after.Class != before.Class
	if s.Format() < 7 || !changed && (c.Class == "" || !c.Confirm) {
		return before.Machines, nil
	}
	class, now := s.classSpread(after), s.widestSpread(after)
	switch {
	case c.Confirm && class.machines < after.Replicas: // the copysets may widen before they have moved
		return class.machines, nil
	case class.covers(now):
		return 0, nil
	case c.Confirm:
		return class.machines, nil
	}
	domain, has, needed := "machines", class.machines, now.machines
	if has >= needed {
		domain, has, needed = "zones", class.zones, now.zones
	}
	return 0, refuse(BadStatus, "the replicas of pool %s span %d %s, but class %s has only %d: add drives, or repeat the request with confirmation",
		c.Name, needed, domain, cmp.Or(after.Class, DefaultClass), has)
}
