package fleet

import (
	"cmp"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Chunkservers on one machine fail together, as do machines in one zone. Placement minimizes a
// copyset's overlap: the sum of these weights over all pairs of members. Zones outweigh hosts.
const (
	commonHost = 1
	commonZone = 1 << 8 // exceeds the host weights of all pairs together
)

// common returns the overlap between a chunkserver and members.
func (o *outlook) common(id chunk.ChunkserverID, members []chunk.Member) (sum int) {
	seen := o.chunkservers[id]
	for _, m := range members {
		other := o.chunkservers[m.Chunkserver]
		if m.Chunkserver == id {
			continue
		}
		if seen.host != "" && seen.host == other.host {
			sum += commonHost
		}
		if seen.zone != "" && seen.zone == other.zone {
			sum += commonZone
		}
	}
	return sum
}

// located reports whether all chunkservers, except those down for long, have reported a host, and
// either all or none a zone. Until then the overlap may be underestimated, so no replica is moved
// to reduce it.
func (o *outlook) located() bool {
	chunkservers, hosts, zones := 0, 0, 0
	for _, seen := range o.chunkservers {
		if seen.away {
			continue
		}
		chunkservers++
		hosts += count(seen.host != "")
		zones += count(seen.zone != "")
	}
	return hosts == chunkservers && (zones == 0 || zones == chunkservers)
}

// count returns 1 for true and 0 for false.
func count(so bool) int {
	if so {
		return 1
	}
	return 0
}

// bestCandidate returns the best chunkserver to join a copyset in place of the leaving members. It
// prefers free space, then low overlap with the remaining members, few resyncs in progress, and few
// replicas. For a degraded copyset, busy chunkservers are skipped.
func (p *placement) bestCandidate(config chunk.Copyset, leaving ...chunk.ChunkserverID) (best chunk.ChunkserverID, ok bool) {
	staying, urgent := without(config.Members, leaving), countInSync(config) < p.copies
	var least [6]int
	for id, seen := range p.chunkservers {
		if !seen.mayReceive() || config.Member(id) != nil || p.partitioned(config.Primary, id) || urgent && p.busy(id) {
			continue
		}
		// Ranks compare lexicographically.
		rank := [...]int{count(p.refuses(id, config.ID)), count(!seen.acceptsReplicas), p.common(id, staying), count(p.busy(id)), p.share[id], int(id)}
		if !ok || slices.Compare(rank[:], least[:]) < 0 {
			best, least, ok = id, rank, true
		}
	}
	return best, ok
}

// refuses reports whether a replica is known not to fit on a chunkserver.
func (o *outlook) refuses(chunkserver chunk.ChunkserverID, id chunk.CopysetID) bool {
	return o.refused[copyID{id, chunkserver}]
}

// busy reports whether a chunkserver has reached maxJoining.
func (p *placement) busy(id chunk.ChunkserverID) bool { return p.joining[id] >= maxJoining }

// A move replaces one member of a copyset with another chunkserver.
type move struct {
	from, to chunk.ChunkserverID
	must     bool // from is draining or full
	spread   int  // reduction in overlap
	gap      int  // how many more replicas from has than to
}

// move finds the best move for a copyset that has all its replicas. An optional move must reduce
// the overlap, or preserve it and improve the balance, which guarantees termination.
func (p *placement) move(config chunk.Copyset) (best move, ok bool) {
	for _, m := range config.Members {
		to, found := p.bestCandidate(config, m.Chunkserver)
		if !found {
			return best, false
		}
		others, seen := without(config.Members, []chunk.ChunkserverID{m.Chunkserver}), p.chunkservers[m.Chunkserver]
		next := move{
			from: m.Chunkserver, to: to, must: seen.draining || seen.full,
			spread: p.common(m.Chunkserver, others) - p.common(to, others), gap: p.share[m.Chunkserver] - p.share[to],
		}
		rank := cmp.Or(count(next.must)-count(best.must), next.spread-best.spread, next.gap-best.gap, count(best.from == config.Primary))
		if !ok || rank > 0 {
			best, ok = next, true
		}
	}
	switch {
	case p.busy(best.to):
		return best, false // wait for the best target
	case p.refuses(best.to, config.ID):
		return best, false
	case best.must:
		return best, true
	case !p.ready || !p.chunkservers[best.to].acceptsReplicas:
		return best, false
	case best.spread > 0:
		return best, p.located()
	}
	return best, best.spread == 0 && best.gap >= 2
}
