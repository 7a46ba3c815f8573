package nodes

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/vip"
)

// keepalived elects the holder of the cluster's address, so that it moves without a leader too. The leader only
// tells each node with a metadata server who its peers are, and when to step aside.

// A Member is a metadata server in Raft's configuration.
type Member struct{ ID, API string }

// A balancer is a member with its node's record and recent report, each of which may be zero.
type balancer struct {
	Member
	node   fsm.NodeRecord
	report *inventory.Balancer
}

func (b balancer) isWitness() bool { return len(b.node.Drives) == 0 }

func (b balancer) isLeaving() bool { return b.node.Maintenance != 0 || b.node.Retirement != nil }

// canRelieve reports whether a holder that is leaving can pass the address to b.
func (b balancer) canRelieve() bool { return b.report != nil && b.report.Fault == "" && !b.isLeaving() }

// balancers returns the members in the order in which they take over.
func (t *Tracker) balancers(now time.Time, state *fsm.State, members []Member) []balancer {
	records := state.NodeRecords()
	var all []balancer
	for _, m := range members {
		b := balancer{Member: m}
		if i := slices.IndexFunc(records, func(n fsm.NodeRecord) bool { return n.Server == m.ID && !n.Retired() }); i >= 0 {
			b.node = records[i]
		}
		if r := t.reports[b.node.Name]; now.Sub(r.at) <= Silence {
			b.report = r.Balancer
		}
		all = append(all, b)
	}

	slices.SortFunc(all, func(a, b balancer) int {
		return cmp.Or(count(a.isWitness())-count(b.isWitness()), cmp.Compare(a.ID, b.ID))
	})
	return all
}

// ClientTokens returns the command that registers the new tokens in a report, or nil if it would change nothing.
func (t *Tracker) ClientTokens(now time.Time, state *fsm.State, members []Member, r inventory.Report) fsm.Command {
	if r.Balancer == nil || len(state.Address().Clients) == 0 {
		return nil
	}

	c := fsm.RecordClientTokens{Node: r.Name, Hashes: make(map[netip.Prefix]fsm.TokenHash), Time: uint64(now.UnixMicro())}
	for _, b := range t.balancers(now, state, members) {
		c.Members = append(c.Members, b.node.Name)
	}
	for network, text := range r.Balancer.Offers {
		var hash fsm.TokenHash
		if hash.UnmarshalText([]byte(text)) == nil {
			c.Hashes[network] = hash
		}
	}

	if !c.Changes(state) {
		return nil
	}
	return c
}

// Plan returns the plan for a node, or nil if the cluster has no address or the node has no member.
func (t *Tracker) Plan(now time.Time, state *fsm.State, members []Member, name string) *inventory.BalancerPlan {
	address := state.Address()
	if !address.IP.IsValid() {
		return nil
	}
	all := t.balancers(now, state, members)
	i := slices.IndexFunc(all, func(b balancer) bool { return b.node.Name == name })
	if i < 0 {
		return nil
	}

	own := all[i]
	plan := &inventory.BalancerPlan{
		Cluster: state.Settings().Cluster.String(), IP: address.IP, Hosts: address.Hosts, Version: address.Version,
		Clients: make(map[netip.Prefix]string), Yield: own.isLeaving() && slices.ContainsFunc(all, balancer.canRelieve),
	}
	for _, b := range all {
		plan.Members = append(plan.Members, inventory.BalancerMember{Name: cmp.Or(b.node.Holder, b.ID), Address: b.API})
		plan.Wait = plan.Wait || b.ID != own.ID && b.holdsWithout(own)
	}
	for _, client := range address.Clients {
		plan.Clients[client.Network] = ""
		if hash, exists := client.Tokens[name]; exists && state.KnowsSecret(hash) {
			plan.Clients[client.Network] = hash.String()
		}
	}
	return plan
}

// holdsWithout reports whether b holds the address, and sends no advertisements to other.
func (b balancer) holdsWithout(other balancer) bool {
	if b.report == nil || other.report == nil {
		return false
	}
	return b.report.Holds && !slices.Contains(b.report.Peers, other.report.Subnet.Addr())
}

// balancer returns a node's recent report about the address, or nil.
func (n *node) balancer() *inventory.Balancer {
	if n.report == nil {
		return nil
	}
	return n.report.Balancer
}

// addressMoving is what a maintenance or a retirement waits for while [View.mustYield] holds.
const addressMoving = "the cluster's address is moving"

// mustYield reports whether a node that is leaving holds the address, although another could take over.
func (v *View) mustYield(n *node) bool {
	if own := n.balancer(); own == nil || !own.Holds {
		return false
	}
	return slices.ContainsFunc(v.nodes, func(other *node) bool {
		return other.server != nil && balancer{node: other.NodeRecord, report: other.balancer()}.canRelieve()
	})
}

// addressStatus returns nil if the cluster has no address.
func (v *View) addressStatus() *inventory.AddressStatus {
	if !v.address.IP.IsValid() {
		return nil
	}

	status := &inventory.AddressStatus{IP: v.address.IP, Hosts: v.address.Hosts}
	for _, c := range v.address.Clients {
		status.Clients = append(status.Clients, inventory.PlainClient{Network: c.Network, User: c.User, Admin: c.ActsForAll()})
	}
	for _, n := range v.nodes {
		s := inventory.BalancerStatus{Name: n.Name}
		if b := n.balancer(); b != nil {
			s.Reports, s.Holds, s.Current, s.Fault = true, b.Holds, b.Version == v.address.Version, shorten(b.Fault)
			s.OffSubnet = b.Subnet.IsValid() && !vip.OnSubnet(b.Subnet, v.address.IP)
			s.Moving, s.Tried = b.Moving, b.Tried
			s.Tried.Failure = shorten(s.Tried.Failure)
		}
		if n.server != nil || s.Holds {
			status.Nodes = append(status.Nodes, s)
		}
	}
	return status
}
