package nodes

import (
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/fsm"
)

// This file has the leader's part in a storage network. The nodes choose their paths themselves. The leader
// passes their addresses on, and hands over if another server reaches more nodes than it does.

// peersLife is how long a list of peers is reused. Building it reads the records of all nodes.
const peersLife = 500 * time.Millisecond

// Peers returns the addresses of all nodes, for the orders of a node with storage addresses. The caller must
// not modify them.
func (t *Tracker) Peers(now time.Time, state *fsm.State) []inventory.Peer {
	if now.Sub(t.listed) < peersLife {
		return t.peers
	}
	t.peers, t.listed = nil, now
	for _, record := range state.NodeRecords() {
		if !record.Reports || record.Retired() {
			continue
		}
		last := t.reports[record.Name]
		p := inventory.Peer{Name: record.Name, Address: record.Address, Unheard: now.Sub(last.at) > Silence}
		if !p.Unheard && last.Network != nil {
			p.Storage = last.Network.Storage
		}
		t.peers = append(t.peers, p)
	}
	return t.peers
}

// ReachesMore reports whether the server on the node that has just sent r reaches all nodes, while the leader
// does not. leader is the ID of the leader's server.
func (t *Tracker) ReachesMore(now time.Time, f *fleet.Fleet, leader string, r inventory.Report) bool {
	if r.Network == nil || r.Network.Isolated || r.Server == "" || r.Server == leader {
		return false
	}
	var own *received // the report of the leader's node
	for name, other := range t.reports {
		if now.Sub(other.at) > Silence {
			continue
		}
		if other.Network != nil && name != r.Name && !reaches(r.Network, name) {
			return false
		}
		if other.Server == leader {
			own = &other
		}
	}
	if own != nil && own.Network != nil && own.Network.Isolated { // machines with only the LAN cannot reach it
		return true
	}
	// A new leader may lack its own report. It knows from r whether its node has storage addresses.
	if own == nil && !t.lacksPathTo(r.Network, leader) {
		return false
	}
	return slices.ContainsFunc(r.Network.Paths, func(p inventory.NetworkPath) bool {
		if own != nil && (p.Node == own.Name || reaches(own.Network, p.Node)) {
			return false
		}
		cutOff := !p.Storage && p.State == inventory.PathFailed
		return cutOff || f.Silent(now, t.reports[p.Node].at) > Silence
	})
}

// reaches reports whether a node has a working path to another. n may be nil.
func reaches(n *inventory.Network, node string) bool {
	return n != nil && slices.ContainsFunc(n.Paths, func(p inventory.NetworkPath) bool { return p.Node == node && p.State != inventory.PathFailed })
}

// lacksPathTo reports whether n has no path to the machine of a server, which then has no storage address.
func (t *Tracker) lacksPathTo(n *inventory.Network, server string) bool {
	i := slices.IndexFunc(t.Servers, func(s Server) bool { return s.ID == server })
	return i >= 0 && !slices.ContainsFunc(n.Paths, func(p inventory.NetworkPath) bool { return p.Address == t.Servers[i].Host })
}

// MayLead reports whether the server of a node is a voter that no job is about to stop.
func (v *View) MayLead(name string) bool {
	n := v.node(name)
	return n != nil && n.server != nil && n.server.Voter && v.dependable(n) && !n.retiring()
}

// isolated reports whether a node is unreachable at its main address.
func (n *node) isolated() bool {
	return n.report != nil && n.report.Network != nil && n.report.Network.Isolated
}
