package nodes

import (
	"net/netip"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/vip"
)

// minBalancers is the number of nodes below which the address would not survive a failure.
const minBalancers = 2

// startAddress checks that the nodes can serve an address. The caller must also ask [View.CheckProbe].
func (v *View) startAddress(job inventory.Job) ([]Step, error) {
	c := fsm.SetAddress{IP: job.IP, Hosts: job.Hosts}
	if err := c.Check(); err != nil {
		return nil, err
	}

	for _, n := range v.nodes {
		if err := checkBalancer(n, job.IP); err != nil {
			return nil, err
		}
	}
	if found := len(v.balancersFor(job.IP)); found < minBalancers {
		return nil, refuse("%s must be a host address on the subnet of at least %d running nodes with a metadata server, but is on that of %d: choose another address, or %s",
			job.IP, minBalancers, found, vip.OwnBalancer)
	}
	return commit(c), nil
}

// checkBalancer returns an error if a node stands in the way of an address.
func checkBalancer(n *node, ip netip.Addr) error {
	b := n.balancer()
	switch {
	case n.server == nil:
		return nil
	case !n.Reports:
		return refuse("server %s runs as a separate role, but only nodes can serve the cluster's address: %s", n.server.ID, vip.OwnBalancer)
	case n.Manager == "kubernetes":
		return refuse("node %s runs in Kubernetes, where the chart's Service is the cluster's address: see docs/install/kubernetes.md", n.Name)
	case n.report == nil:
		return nil // it is down, and follows when it returns
	case b == nil:
		return refuse("node %s is not run by localsnap-node.service, so it cannot start a load balancer: %s", n.Name, vip.OwnBalancer)
	case slices.ContainsFunc(b.Storage, func(storage netip.Prefix) bool { return storage.Contains(ip) }):
		return refuse("%s is on the storage network of node %s, which does not serve the API: choose an address on the main network", ip, n.Name)
	case b.Subnet.IsValid() && !vip.OnSubnet(b.Subnet, ip):
		return nil // it only serves as a backend
	case b.Unfit != "":
		return refuse("node %s cannot serve the address: %s", n.Name, shorten(b.Unfit))
	}
	return nil
}

// balancersFor returns the reports of the nodes that could hold an address.
func (v *View) balancersFor(ip netip.Addr) (reports []*inventory.Balancer) {
	for _, n := range v.nodes {
		if b := n.balancer(); n.server != nil && b != nil && vip.OnSubnet(b.Subnet, ip) {
			reports = append(reports, b)
		}
	}
	return reports
}

// Probe returns the probe for an address, or nil if that already is the cluster's.
func (v *View) Probe(ip netip.Addr) *inventory.Probe {
	if v.address.IP == ip {
		return nil
	}

	p := &inventory.Probe{IP: ip, Number: v.now.UnixNano()}
	for _, b := range v.balancersFor(ip) {
		p.Nodes = append(p.Nodes, b.Subnet.Addr())
	}
	return p
}

// CheckReleased returns an error while a node still serves an address that is no longer the cluster's. A probe would
// take that node for another machine.
func (v *View) CheckReleased(ip netip.Addr) error {
	for _, n := range v.nodes {
		if b := n.balancer(); b != nil && b.Serves == ip {
			return refuse("node %s is still releasing %s, which takes up to 15 s: retry", n.Name, ip)
		}
	}
	return nil
}

// Probed reports whether each node that could hold the address of a probe has finished that probe.
func (v *View) Probed(p inventory.Probe) bool {
	return !slices.ContainsFunc(v.balancersFor(p.IP), func(b *inventory.Balancer) bool { return b.Probed.Number != p.Number })
}

// CheckProbe returns an error unless a probe has found its address free.
func (v *View) CheckProbe(p inventory.Probe) error {
	if !v.Probed(p) {
		return refuse("the nodes have not checked in time whether %s is free: retry", p.IP)
	}
	if slices.ContainsFunc(v.balancersFor(p.IP), func(b *inventory.Balancer) bool { return b.Probed.Answered }) {
		return refuse("a machine already answers at %s: choose a free address, which no DHCP server hands out", p.IP)
	}
	return nil
}
