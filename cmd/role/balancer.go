package role

import (
	"net/netip"

	"github.com/localsnap/localsnap/cmd/internal/node/balancer"
	"github.com/localsnap/localsnap/cmd/internal/node/balancer/agent"
)

// newBalancer returns the node's agent for the cluster's address, or nil if it can have no part in that.
func (n *Node) newBalancer() *agent.Agent {
	if n.Server == nil || n.Dir != balancer.NodeDir || n.Manager != "systemd" {
		return nil
	}

	storage := func() []netip.Addr {
		if network := n.paths.Report(); network != nil {
			return network.Storage
		}
		return nil
	}
	return agent.New(agent.Config{
		Name: n.name(), Host: n.Address.Host, Dir: n.Dir, Identity: n.Identity, Log: n.log,
		RequestFile: balancer.RequestFile, StatusFile: balancer.StatusFile, Storage: storage,
	})
}

// balancerFigures emits nothing unless the node has a part in the cluster's address.
func (n *Node) balancerFigures(f figures) {
	if plan := n.balancer.Plan(); plan != nil {
		report := n.balancer.Report()
		addressFigures(f, plan.IP.String(), report.Holds, report.Fault == "")
	}
}

func addressFigures(f figures, address string, held, ready bool) {
	f.by("address", address, "localsnap_address_held", "1 if this node holds the cluster's address.", boolValue(held))
	f.by("address", address, "localsnap_address_ready", "1 if this node could serve the cluster's address.", boolValue(ready))
}
