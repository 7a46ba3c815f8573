package doctor

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/vip"
)

const (
	// handoverDelay is the time in which the address moves, and the nodes report that.
	handoverDelay = 15 * time.Second
	// silentHolding is how long a node that does not report may hold the address. Its machine keeps the address for
	// two minutes after the node has stopped.
	silentHolding = 2*time.Minute + handoverDelay
)

// AddressTry is the result of the caller's own requests through the cluster's address.
type AddressTry struct {
	Machine string // the caller's
	Failure string // empty if a request has passed
	Foreign bool   // a machine that is not of this cluster has answered
}

// checkClusterAddress reports an address that does not work or has not exactly one holder, and the nodes that could
// not take it over.
func checkClusterAddress(e *examination) {
	checkHolders(e)
	checkAddressWorks(e)
	for _, n := range e.Nodes.Nodes {
		checkSuccessor(e, n)
	}
}

func checkHolders(e *examination) {
	k, address := key("cluster-address", ""), e.Nodes.Address
	if address == nil {
		e.endWithAddress(k)
		return
	}

	holders := address.Holders()
	switch {
	case len(holders) > 1:
		e.add(Finding{
			Key: k, Severity: Problem, Title: "several nodes hold the cluster's address",
			What:    fmt.Sprintf("%s each hold the cluster's address %s", strings.Join(holders, " and "), address.Address),
			Why:     "They do not receive each other's VRRP advertisements. Connections break whenever a client switches between them.",
			Actions: steps(hand("let the firewalls pass IP protocol 112 (VRRP) between the nodes with a metadata server")),
		}).quietFor(handoverDelay)
	case len(holders) == 0 && e.mayHaveSilentHolder():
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

// endWithAddress resolves a finding about an address that the cluster no longer has.
func (e *examination) endWithAddress(key string) {
	if e.isOpen(key) && len(e.Nodes.Nodes) > 0 {
		e.sound(key, "the cluster's address was removed")
	}
}

// mayHaveSilentHolder reports whether a node that does not report may hold the address, for example while it restarts.
// A node that is ready claims the address unless it hears such a holder.
func (e *examination) mayHaveSilentHolder() bool {
	nodes := e.Nodes.Address.Nodes
	isSilent := func(n client.Balancer) bool { return !n.Reports }
	if !slices.ContainsFunc(nodes, client.Balancer.Ready) || !slices.ContainsFunc(nodes, isSilent) {
		return false
	}

	unheld, _ := e.observe("holder of the cluster's address", "silent")
	reached := slices.ContainsFunc(nodes, func(n client.Balancer) bool { return n.Tried.Reaches })
	return reached || unheld < silentHolding
}

// addressResults sums up the tries of the cluster's address.
type addressResults struct {
	failures []string // each with its machine
	passed   bool     // the requests of some machine pass
	foreign  bool     // some machine has met a foreign one
	pending  bool     // a node's latest failures may still be those of a move, or it has yet to try
}

func (r *addressResults) add(machine string, tried client.AddressTries) {
	switch {
	case !tried.Tries:
	case tried.Outage:
		r.failures = append(r.failures, fmt.Sprintf("from %s, %s", machine, tried.Failure))
		r.foreign = r.foreign || tried.Foreign
	case tried.Reaches && tried.Failure == "":
		r.passed = true
	default:
		r.pending = true
	}
}

func (e *examination) addressResults() (r addressResults) {
	for _, n := range e.Nodes.Address.Nodes {
		r.add("node "+n.Name, n.Tried)
	}

	if own := e.AddressTry; own != nil {
		failed := own.Failure != ""
		r.add("this machine ("+own.Machine+")", client.AddressTries{Tries: true, Reaches: !failed, Failure: own.Failure, Outage: failed, Foreign: own.Foreign})
	}
	return r
}

// checkAddressWorks reports the machines whose requests through the address fail.
func checkAddressWorks(e *examination) {
	k, address := key("cluster-address-outage", ""), e.Nodes.Address
	if address == nil {
		e.endWithAddress(k)
		return
	}

	r := e.addressResults()
	what := fmt.Sprintf("the cluster's address %s does not work: %s", address.Address, strings.Join(r.failures, "; "))
	switch {
	case r.foreign:
		e.add(Finding{
			Key: k, Severity: Problem, Title: "a foreign machine answers at the cluster's address", What: what,
			Why: "Clients reject that machine's certificate, so their requests fail. Curve's clients send theirs to that machine.",
			Actions: steps(
				hand("find that machine with ip neigh show "+address.Address+" on a machine that has tried, and remove the address there"),
				hand("or choose a free address with localsnap cluster address set")),
		})
	case len(r.failures) > 0:
		f := Finding{
			Key: k, Severity: Problem, Title: "the cluster's address does not work", What: what,
			Why: "Clients that know only this address cannot reach the cluster.",
			Actions: steps(
				hand(fmt.Sprintf("let the firewalls, also that of the holder, pass TCP port %d to %s", vip.Port, address.Address)),
				run("see the holder and its state", "localsnap cluster address show")),
		}
		if slices.ContainsFunc(address.Nodes, func(n client.Balancer) bool { return n.Tried.Reaches && !n.Tried.Outage }) {
			f.Severity, f.Title = Warning, "the cluster's address does not work from each machine"
			f.Why = "Clients on such a path cannot reach the cluster, although the latest request of another node has passed."
		}
		e.add(f).absorbedBy(e.shown(key("cluster-address", "")))
	case !e.isOpen(k):
	case r.passed && !r.pending:
		e.sound(k, "the cluster's address works again")
	default:
		e.unknown(k)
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
