package doctor

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// handoverDelay is the time in which the address moves, and the nodes report that.
const handoverDelay = 15 * time.Second

// checkClusterAddress reports an address without exactly one holder, and the nodes that could not take it over.
func checkClusterAddress(e *examination) {
	checkHolders(e)
	for _, n := range e.Nodes.Nodes {
		checkSuccessor(e, n)
	}
}

func checkHolders(e *examination) {
	k, address := key("cluster-address", ""), e.Nodes.Address
	if address == nil {
		if e.isOpen(k) && len(e.Nodes.Nodes) > 0 {
			e.sound(k, "the cluster's address was removed")
		}
		return
	}

	holders := address.Holders()
	// A node that is ready claims the address unless it hears a holder, whose node may just be restarting.
	silentHolder := slices.ContainsFunc(address.Nodes, client.Balancer.Ready) &&
		slices.ContainsFunc(address.Nodes, func(n client.Balancer) bool { return !n.Reports })
	switch {
	case len(holders) > 1:
		e.add(Finding{
			Key: k, Severity: Problem, Title: "several nodes hold the cluster's address",
			What:    fmt.Sprintf("%s each hold the cluster's address %s", strings.Join(holders, " and "), address.Address),
			Why:     "They do not receive each other's VRRP advertisements. Connections break whenever a client switches between them.",
			Actions: steps(hand("let the firewalls pass IP protocol 112 (VRRP) between the nodes with a metadata server")),
		}).quietFor(handoverDelay)
	case len(holders) == 0 && silentHolder:
		e.unknown(k)
	case len(holders) == 0:
		e.add(Finding{
			Key: k, Severity: Problem, Title: "no node holds the cluster's address",
			What:    "no node holds the cluster's address " + address.Address,
			Why:     "Clients that know only this address cannot reach the cluster.",
			Actions: steps(run("see why each node does not take it", "localsnap cluster address show")),
		}).quietFor(handoverDelay)
	case e.isOpen(k):
		e.sound(k, "one node holds the cluster's address again")
	}
}

// checkSuccessor leaves a node that is down to checkNodes.
func checkSuccessor(e *examination, n client.Node) {
	var b client.Balancer
	listed := false
	if address := e.Nodes.Address; address != nil {
		if i := slices.IndexFunc(address.Nodes, func(b client.Balancer) bool { return b.Name == n.Name }); i >= 0 {
			b, listed = address.Nodes[i], !address.Nodes[i].OffSubnet
		}
	}

	switch k := key("balancer", n.Name); {
	case listed && b.Fault != "":
		e.add(Finding{
			Key: k, Severity: Warning, Title: nodeKey(n) + " could not take over the cluster's address",
			What:    fmt.Sprintf("%s could not take over the cluster's address: %s", nodeName(n), b.Fault),
			Why:     "The address survives the failure of its holder only if another node is ready.",
			Actions: steps(installOf(n).run("read the log of its load balancer", "journalctl -u localsnap-balancer -n 50")),
		}).quietFor(handoverDelay)
	case !e.isOpen(k):
	case listed && !b.Reports:
		e.unknown(k)
	default:
		e.sound(k, nodeKey(n)+" no longer has a fault in its load balancer")
	}
}
