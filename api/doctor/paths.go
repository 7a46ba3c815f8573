package doctor

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/quote"
)

// This file reports the faults of one network while the other one carries its connections. If both fail,
// the nodes report no path, and checkLinks or checkNodes applies.

const (
	// pathDelay is how long a fault must last. The nodes see it at different moments, and a booting
	// machine's links come up one by one.
	pathDelay = 10 * time.Second
	// setupTime is how long a new storage address may be unreached, while the operator sets those of the other nodes.
	setupTime = time.Minute
)

// A pair is the names of two nodes, in order.
type pair [2]string

// A pairFault is the state of the paths between two nodes on one network.
type pairFault struct {
	failed  bool   // otherwise all work again, but are not stable yet
	address string // of a path with the fault, as seen from the node named from
	from    string
	moved   bool // connections that prefer this network use the other one
}

// A pathSurvey holds the pairs of nodes that have paths on one network.
type pathSurvey struct {
	*examination
	network string // "storage" or "main"
	pairs   map[pair]bool
	faults  map[pair]pairFault
}

func checkPaths(e *examination) {
	for _, network := range []string{"storage", "main"} {
		s := surveyPaths(e, network)
		s.attribute()
		s.confirm("", "the "+network+" network works again")
		for _, n := range e.Nodes.Nodes {
			s.confirm(n.Name, fmt.Sprintf("the %s network of node %s works again", network, n.Name))
		}
	}
	for _, n := range e.Nodes.Nodes {
		checkInterfaces(e, n)
		checkStorageAddresses(e, n)
	}
}

func surveyPaths(e *examination, network string) pathSurvey {
	s := pathSurvey{e, network, make(map[pair]bool), make(map[pair]pairFault)}
	storage := network == "storage"
	for _, n := range e.Nodes.Nodes {
		for _, p := range n.Paths {
			ends := pair{min(n.Name, p.Node), max(n.Name, p.Node)}
			if p.Storage != storage {
				continue
			}
			s.pairs[ends] = true
			if p.State == client.PathUp {
				continue
			}
			f := s.faults[ends]
			if !f.failed {
				f.failed, f.address, f.from = p.State == client.PathFailed, p.Address, n.Name
			}
			f.moved = f.moved || !storage || slices.ContainsFunc(n.Paths, func(o client.Path) bool { return o.Node == p.Node && o.Data && !o.Storage })
			s.faults[ends] = f
		}
	}
	return s
}

// key returns the key of the finding about the network at a node, or about all of it.
func (s pathSurvey) key(node string) string { return key(s.network+"-path", node) }

// attribute reports the faults in as few findings as possible.
func (s pathSurvey) attribute() {
	left := slices.SortedFunc(maps.Keys(s.faults), func(a, b pair) int { return slices.Compare(a[:], b[:]) })
	if len(left) > 1 && len(left) == len(s.pairs) {
		s.report("", "the "+s.network+" network", left)
		return
	}
	for len(left) > 0 {
		n, own := s.commonNode(left)
		subject := fmt.Sprintf("the %s network of node %s", s.network, n.Name)
		if len(own) == 1 && !s.isolated(n) {
			subject = fmt.Sprintf("the %s network between %s and %s", s.network, own[0][0], own[0][1])
		}
		s.report(n.Name, subject, own)
		left = slices.DeleteFunc(left, func(p pair) bool { return slices.Contains(own, p) })
	}
}

func (s pathSurvey) isolated(n client.Node) bool { return n.Isolated && s.network == "main" }

// commonNode returns the node that is part of the most pairs, and those pairs. Among equals, it prefers one
// that has found the fault at its own end.
func (s pathSurvey) commonNode(pairs []pair) (common client.Node, its []pair) {
	common.Name = pairs[0][0]
	its = pairs[:1:1]
	byNode := make(map[string][]pair)
	for _, p := range pairs {
		byNode[p[0]], byNode[p[1]] = append(byNode[p[0]], p), append(byNode[p[1]], p)
	}
	for _, n := range s.Nodes.Nodes {
		if own := byNode[n.Name]; len(own) > len(its) || len(own) == len(its) && s.isolated(n) {
			common, its = n, own
		}
	}
	return common, slices.Clone(its)
}

// report adds the finding about the pairs of a node, or of the whole network.
func (s pathSurvey) report(node, subject string, pairs []pair) {
	fault := s.faults[pairs[0]]
	for _, p := range pairs {
		if f := s.faults[p]; f.failed && (!fault.failed || f.from == node) {
			fault = f
		}
	}
	f := Finding{Key: s.key(node), Severity: Warning, Title: subject + " has failed"}
	switch {
	case s.network == "main":
		f.Why = "I/O continues on the storage network. Users and machines that have only the main network may not reach every node."
	case fault.moved:
		f.Why = "I/O continues on the main network, which may be slower. A fault of that one would now stop it."
	default:
		f.Why = "I/O continues on another storage address."
	}
	if fault.failed {
		from, _ := s.findNode(func(n client.Node) bool { return n.Name == fault.from })
		suspect, named := s.findNode(func(n client.Node) bool { return n.Name == node })
		if !named {
			suspect = from
		}
		f.What = fmt.Sprintf("%s cannot reach %s on %s", fault.from, fault.address, subject)
		f.Actions = steps(
			installOf(suspect).run("look for a link that is down, and read the MTU", "ip link"),
			installOf(from).run("test the path", "ping -c 3 "+quote.Argument(fault.address)),
			hand(`check the cables, the switch and the firewall; see "Firewall and MTU" in docs/install/storage-network.md`))
	} else {
		f.Title, f.What = subject+" is recovering", subject+" works again, but has not been stable for long enough"
		f.Why = "I/O continues. Connections return to it when it has been stable, or if the other network fails."
		f.Actions = steps(wait("wait a minute, or up to ten if it has failed repeatedly", "localsnap node list"))
	}
	found := s.add(f).quietFor(pathDelay)
	// The leader sends a message whenever the title of a finding changes. A network that is recovering from a
	// reported failure needs no second warning.
	if !fault.failed && s.isOpen(f.Key) {
		found.quiet("the failure has been reported")
	}
}

// confirm records that the network has no fault at a node, unless it has one or a node that is down may hide it.
func (s pathSurvey) confirm(node, title string) {
	switch k := s.key(node); {
	case s.byKey[k] != nil, !s.isOpen(k):
	case s.anyNodeDown():
		s.unknown(k)
	default:
		s.sound(k, title)
	}
}

func (e *examination) anyNodeDown() bool {
	return slices.ContainsFunc(e.Nodes.Nodes, func(n client.Node) bool { return !n.Up })
}

func sharesInterface(n client.Node) bool { return n.SharedInterface != "" }

// checkInterfaces reports a node whose two networks are one.
func checkInterfaces(e *examination, n client.Node) {
	switch k := key("storage-interface", n.Name); {
	case !sharesInterface(n) && !e.isOpen(k):
	case !n.Up:
		e.unknown(k)
	case !sharesInterface(n):
		e.sound(k, "node "+n.Name+" has no storage network that shares an interface")
	default:
		at := installOf(n)
		e.add(Finding{
			Key: k, Severity: Warning, Title: "both networks of node " + n.Name + " use one interface",
			What: fmt.Sprintf("both networks of %s leave through the interface %s", nodeName(n), n.SharedInterface),
			Why:  "They share its speed, and fail together. Linux uses one interface for a whole subnet, even if two have an address in it.",
			Actions: steps(at.hand("give the storage network its own interface and subnet"),
				at.run("set the new addresses, or drop them with none", "localsnap node set --storage-address ADDRESS")),
		}).quietFor(setupTime)
	}
}

// checkStorageAddresses reports the addresses of a node that no other node has ever reached.
func checkStorageAddresses(e *examination, n client.Node) {
	if len(n.StorageAddresses) == 0 {
		return
	}
	unreached := slices.Clone(n.StorageAddresses)
	for _, other := range e.Nodes.Nodes {
		for _, p := range other.Paths {
			unreached = slices.DeleteFunc(unreached, func(a string) bool { return p.Node == n.Name && p.Address == a })
		}
	}
	switch k := key("storage-address", n.Name); {
	case len(unreached) == 0:
		e.sound(k, "each storage address of node "+n.Name+" is reached")
	case e.anyNodeDown(): // its cable may lead there
		e.unknown(k)
	case slices.ContainsFunc(e.Nodes.Nodes, sharesInterface): // that is the cause, and checkInterfaces names it
		e.unknown(k)
	default:
		at := installOf(n)
		e.add(Finding{
			Key: k, Severity: Warning, Title: "a storage address of node " + n.Name + " is not reached",
			What: fmt.Sprintf("no other node reaches %s at %s", nodeName(n), firstFew(unreached)),
			Why:  "I/O continues on its other addresses. Only nodes that have storage addresses themselves use this one.",
			Actions: steps(hand(`give the other nodes their storage addresses, and check the cable and the firewall; see "Firewall and MTU" in docs/install/storage-network.md`),
				at.run("correct the addresses, or drop them with none", "localsnap node set --storage-address ADDRESS").or()),
		}).quietFor(setupTime)
	}
}

// onFallback reports whether some data of a node has left a storage path.
func onFallback(n client.Node) bool {
	return slices.ContainsFunc(n.Paths, func(p client.Path) bool { return p.Storage && p.State != client.PathUp })
}
