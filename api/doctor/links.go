package doctor

import (
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// This file decides which links between nodes have a fault. linkfaults.go attributes them to nodes.

const (
	megabit = 1e6 / 8 // in bytes

	// A node's link is slow below maxSlowRate, if another one is slowFactor times as fast. A probe is too
	// short to compare higher rates.
	maxSlowRate = 200 * megabit
	slowFactor  = 4

	// Loss is reported from minLoss on, until it is below endLoss. From busyRate on, a machine's own
	// traffic can overflow a switch's buffer, so only busyLoss counts.
	minLoss  = 0.004
	endLoss  = 0.001
	busyLoss = 0.03
	busyRate = 500 * megabit

	// minStalls is the number of probes that must stall, unless the leader has lost their target too.
	minStalls = 3
	// minSurvival is how long after the leader lost a chunkserver it must have answered a peer.
	minSurvival = 3 * time.Second
)

// A link is the path from one node to another, with the results of its probes if it has any.
type link struct {
	from, to string // names of nodes
	client.Link
}

// A survey holds the links whose reports are current.
type survey struct {
	*examination
	links   []link
	byNode  map[string][]link // in both directions
	traffic map[string]uint64 // by node
}

func newSurvey(e *examination) survey {
	s := survey{examination: e, byNode: make(map[string][]link), traffic: make(map[string]uint64)}
	for _, c := range e.filter(reporting) {
		for _, probed := range c.Links {
			l, ok := e.linkBetween(c.ID, probed.To)
			if !ok {
				continue
			}
			l.Link = probed
			s.links = append(s.links, l)
			s.byNode[l.from] = append(s.byNode[l.from], l)
			s.byNode[l.to] = append(s.byNode[l.to], l)
			s.traffic[l.from] = l.Traffic
		}
	}
	return s
}

func reporting(c client.Chunkserver) bool { return c.Connected && !Silent(c) }

// linkBetween returns the link between two chunkservers, unless they share a node or have none.
func (e *examination) linkBetween(from, to uint64) (link, bool) {
	l := link{from: e.drives[from].node.Name, to: e.drives[to].node.Name}
	return l, l.from != "" && l.to != "" && l.from != l.to
}

func (s survey) where(which func(link) bool) []link {
	return slices.DeleteFunc(slices.Clone(s.links), func(l link) bool { return !which(l) })
}

// stalling returns the links that drop large packets.
func (s survey) stalling() []link {
	return s.where(func(l link) bool { return l.Stalls >= minStalls || l.Stalls > 0 && !reporting(s.chunkservers[l.To]) })
}

// severed returns the links that carry nothing, although both ends run. TCP needs both directions, so a
// cut in one direction looks the same.
func (s survey) severed() (cut []link) {
	for _, c := range s.Fleet.Chunkservers {
		for _, other := range c.Unreachable {
			if l, ok := s.linkBetween(c.ID, other); ok {
				cut = append(cut, l)
			}
		}
	}
	leader, known := s.findNode(func(n client.Node) bool {
		return slices.ContainsFunc(s.Servers.Servers, func(s client.Server) bool { return s.Role == client.ServerLeader && s.ID == n.Server })
	})
	for _, l := range s.where(s.runsUnheard) {
		if known && l.to != leader.Name {
			cut = append(cut, link{from: leader.Name, to: l.to})
		}
	}
	return cut
}

// runsUnheard reports whether the target of l answers its peers, although the leader hears nothing from its
// node and has no reason to reject it.
func (s survey) runsUnheard(l link) bool {
	c, n := s.chunkservers[l.To], s.drives[l.To].node
	if n.Up || l.Silent == 0 || s.expiredOn(n) != "" {
		return false
	}
	if slices.ContainsFunc(s.Fleet.Strangers, func(s client.Stranger) bool { return s.Address == c.Address }) {
		return false
	}
	return micros(max(c.Away, c.Silent)) > micros(l.Silent)+minSurvival
}

// lossy returns the links that lose packets for another reason than congestion.
func (s survey) lossy() []link {
	reported := func(node string) bool { return s.open[networkKey(node)].What == packetLoss.title(node) }
	return s.where(func(l link) bool {
		switch {
		case !s.chunkservers[l.To].Connected:
			return false
		case reported(l.from), reported(l.to):
			return l.Loss >= endLoss
		case max(s.traffic[l.from], s.traffic[l.to]) >= busyRate:
			return l.Lossy && l.Loss >= busyLoss
		}
		return l.Lossy && l.Loss >= minLoss
	})
}

// slow returns the links of the nodes whose connection to the network is slow.
func (s survey) slow() (links []link) {
	for _, n := range s.Nodes.Nodes {
		if n.Up && s.isSlow(n.Name) && !onFallback(n) { // checkPaths has named the cause
			links = append(links, s.byNode[n.Name]...)
		}
	}
	return links
}

// bestRate returns the highest throughput of the probes from and to a node.
func (s survey) bestRate(node string) (best uint64) {
	for _, l := range s.byNode[node] {
		best = max(best, l.Rate)
	}
	return best
}

// isSlow reports whether a node is slow in both directions, while a node that probes it has a faster link
// elsewhere. A node that lacks CPU time receives slowly, but its kernel sends at full speed.
func (s survey) isSlow(node string) bool {
	rate := s.bestRate(node)
	if s.open[networkKey(node)].What == lowSpeed.title(node) { // only a clearly faster probe ends it
		return 0 < rate && rate < 2*maxSlowRate
	}
	speed := max(rate, s.traffic[node]) // a busy link counts with all that it carries
	if speed >= maxSlowRate {
		return false
	}
	faster := func(l link) bool { return l.Rate >= max(maxSlowRate, slowFactor*speed) }
	sends, receives := false, false
	for _, l := range s.byNode[node] {
		switch {
		case l.Rate == 0:
		case l.Queued && s.traffic[node] < l.Rate/2: // it shares the link with traffic that it cannot see
		case l.from == node:
			sends = true
		case slices.ContainsFunc(s.byNode[l.from], faster):
			receives = true
		}
	}
	return sends && receives
}

// measured reports whether the probes have had the time to find a fault of a node's links.
func (s survey) measured(n client.Node) bool {
	pending := func(l link) bool { return !l.Settled && s.drives[l.To].node.Up }
	return n.Up && slices.ContainsFunc(s.chunkserversOf(n.Drives...), reporting) && !slices.ContainsFunc(s.byNode[n.Name], pending)
}
