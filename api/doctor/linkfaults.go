package doctor

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/quote"
)

// probeDelay is how much later than the first link the other links of a node may show its fault.
const probeDelay = 10 * time.Second

// A linkFault is a kind of fault. Its value ends the title of its findings.
type linkFault string

const (
	blackHole  linkFault = "drops large packets"
	partition  linkFault = "is partly cut"
	packetLoss linkFault = "loses packets"
	lowSpeed   linkFault = "is slow"
)

func (f linkFault) title(node string) string { return "the network of node " + node + " " + string(f) }

// blocks reports whether the fault can make a running node seem down.
func (f linkFault) blocks() bool { return f == blackHole || f == partition }

func networkKey(node string) string { return key("network", node) }

// checkLinks reports the faults of the network between nodes. Each node has at most one finding, which
// absorbs those that would blame its process or its drives.
func checkLinks(e *examination) {
	s := newSurvey(e)
	// Each of these faults can look like the later ones.
	s.attribute(blackHole, s.stalling())
	s.attribute(partition, s.severed())
	s.attribute(packetLoss, s.lossy())
	s.attribute(lowSpeed, s.slow())
	for _, n := range e.Nodes.Nodes {
		switch k := networkKey(n.Name); {
		case e.byKey[k] != nil, len(n.Drives) == 0:
		case s.measured(n):
			e.sound(k, "the network of node "+n.Name+" works again")
		default:
			e.unknown(k)
		}
	}
}

// attribute reports faulty links under as few nodes as possible.
func (s survey) attribute(fault linkFault, links []link) {
	named := func(l link) bool { return s.byKey[networkKey(l.from)] != nil || s.byKey[networkKey(l.to)] != nil }
	for {
		links = slices.DeleteFunc(links, named)
		if len(links) == 0 {
			return
		}
		n, others := s.commonEnd(links)
		found := s.add(s.describe(fault, n, others)).quiet(excuse(n))
		switch {
		case fault == partition:
			found.waitFor(maxReconnect, fmt.Sprintf("%s and %s run, but do not reach each other yet", nodeName(n), nodeNames(others)),
				"Nodes reconnect for some seconds after a crash or a change of leader, so waiting is enough for now.")
		case len(others) == 1:
			found.quietFor(probeDelay)
		}
		for _, end := range append(others, n) {
			s.explainEffects(fault, end, found.Key)
		}
	}
}

// commonEnd returns the node that has faulty links to the most others, and those others. Among equals it
// prefers one that has been reported, and then the receiver.
func (s survey) commonEnd(links []link) (common client.Node, others []client.Node) {
	peers, received := make(map[string]map[string]bool), make(map[string]int)
	for _, l := range links {
		for node, peer := range map[string]string{l.from: l.to, l.to: l.from} {
			if peers[node] == nil {
				peers[node] = make(map[string]bool)
			}
			peers[node][peer] = true
		}
		received[l.to]++
	}
	rank := func(node string) []int {
		reported := 0
		if s.isOpen(networkKey(node)) {
			reported = 1
		}
		return []int{len(peers[node]), reported, received[node]}
	}
	name := slices.MaxFunc(slices.Sorted(maps.Keys(peers)), func(a, b string) int { return slices.Compare(rank(a), rank(b)) })
	for _, n := range s.Nodes.Nodes {
		if n.Name == name {
			common = n
		} else if peers[name][n.Name] {
			others = append(others, n)
		}
	}
	return common, others
}

func nodeNames(nodes []client.Node) string {
	var names []string
	for _, n := range nodes {
		names = append(names, n.Name)
	}
	return firstFew(names)
}

func (s survey) describe(fault linkFault, n client.Node, others []client.Node) Finding {
	at, peer := installOf(n), quote.Argument(machine(others[0].Address))
	ends := nodeName(n) + " and " + nodeNames(others)
	f := Finding{Key: networkKey(n.Name), Severity: Warning, Title: fault.title(n.Name), Why: "No data is at risk, but each write with a replica there is slower."}
	switch {
	case slices.ContainsFunc(s.chunkserversOf(n.Drives...), func(c client.Chunkserver) bool { return s.partitioned(c).copysets > 0 }):
		f.Why = s.reassure(noLoss, "some I/O waits until the connection returns or a replica is rebuilt elsewhere.")
	case !n.Up, slices.ContainsFunc(s.chunkserversOf(n.Drives...), s.leftOut):
		f.Why = s.impact(n)
	case fault.blocks():
		f.Why = s.reassure(noLoss, "I/O that needs these connections can stall.")
	}
	switch fault {
	case blackHole:
		f.Severity, f.What = Problem, "small packets pass between "+ends+", but large ones do not"
		f.Actions = steps(at.run("read its MTU", "ip link"), hand("give the nodes and all switch ports between them the same MTU"))
	case partition:
		f.Severity, f.What = Problem, ends+" run, but cannot reach each other"
		f.Actions = steps(at.run("test the path", "ping -c 3 "+peer), hand("check the firewalls and routes of both ends, in both directions"))
	case packetLoss:
		var worst float64
		for _, l := range s.byNode[n.Name] {
			worst = max(worst, l.Loss)
		}
		f.What = fmt.Sprintf("%.1f%% of the packets between %s are lost", 100*worst, ends)
		f.Actions = steps(at.run("look for errors and drops", "ip -s link"), hand("check the cables and switch ports between them"))
	case lowSpeed:
		f.What = fmt.Sprintf("probes of the link of %s reach at most %.0f Mbit/s, and other links are several times as fast", nodeName(n), float64(s.bestRate(n.Name))/megabit)
		f.Actions = steps(at.run("read the negotiated speed", "ethtool INTERFACE"), hand("check its cable and its switch port"))
	}
	return f
}

// explainEffects declares cause as the reason for the findings that a fault produces at one of its ends.
func (e *examination) explainEffects(fault linkFault, n client.Node, cause string) {
	var effects []string
	for _, d := range n.Drives {
		c := e.chunkservers[d.Chunkserver]
		if c.Latency == 0 { // its own syncs are fast
			effects = append(effects, keyOf("slow", c))
		}
		if !fault.blocks() {
			continue
		}
		effects = append(effects, keyOf("unreachable", c))
		if c.Hung == 0 {
			effects = append(effects, keyOf("stall", c))
		}
		if fault == blackHole && (d.State == client.DriveDown || d.State == client.DriveStarting) { // it cannot register
			effects = append(effects, driveKey(d))
		}
	}
	if fault.blocks() {
		effects = append(effects, nodeKey(n), reportsKey(n))
	}
	for _, s := range e.Servers.Servers {
		if s.ID == n.Server && s.Fault == "" && (fault.blocks() || e.missedPoll(s)) {
			effects = append(effects, serverKey(s), key("follower", s.ID))
		}
	}
	e.explain(cause, effects...)
}

// missedPoll reports whether a server has been unhealthy only as briefly as a lossy or slow link explains.
func (e *examination) missedPoll(s client.Server) bool {
	if s.Connected && s.Healthy {
		return false
	}
	age, _ := e.observe("poll of "+serverKey(s), "missed")
	return age < maxReconnect
}

// networkCause returns the key of the network fault that keeps a member of g from being in sync, or "".
func (e *examination) networkCause(g group) string {
	for _, c := range e.filter(g.has) {
		if cause := e.causes[keyOf("slow", c)]; cause != "" && g.members[c.ID] != client.MemberInSync {
			return cause
		}
	}
	return ""
}
