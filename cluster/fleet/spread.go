package fleet

import (
	"cmp"
	"math"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// Chunkservers on one machine fail together, as do machines in one zone. Drives with one journal device can also
// lose their latest writes together. Placement minimizes a copyset's overlap: the sum of these weights over all pairs
// of members. Each weight exceeds twice the lesser ones of all pairs together.
const (
	commonJournal = 1
	commonHost    = 1 << 8
	commonZone    = 1 << 16
)

// overlapWith returns the overlap between two chunkservers.
func (s *serverStatus) overlapWith(other *serverStatus) (sum int) {
	if s.host != "" && s.host == other.host {
		sum += commonHost
	}
	if s.sharesJournal(other) {
		sum += commonJournal
	}
	if s.zone != "" && s.zone == other.zone {
		sum += commonZone
	}
	return sum
}

// sharesJournal reports whether two chunkservers have their journals on one device.
func (s *serverStatus) sharesJournal(other *serverStatus) bool {
	return s.journal != "" && s.journal == other.journal && s.host == other.host
}

// journalMayHang reports whether a drive with the same journal device as d has stalled. If the device is the cause,
// d has not stalled only because it is idle.
func (p *placement) journalMayHang(d *disk) bool {
	return slices.ContainsFunc(p.stalled, func(other *disk) bool { return d.sharesJournal(&other.serverStatus) })
}

// overlap returns the overlap between a chunkserver and others.
func (d *disk) overlap(others []*disk) (sum int) {
	for _, other := range others {
		if other != d {
			sum += d.overlapWith(&other.serverStatus)
		}
	}
	return sum
}

// common returns the overlap between a chunkserver and members.
func (p *placement) common(d *disk, members []chunk.Member) (sum int) {
	for _, m := range members {
		if m.Chunkserver != d.id {
			sum += d.overlapWith(&p.disk(m.Chunkserver).serverStatus)
		}
	}
	return sum
}

// machines returns the number of machines that members span, without those in except. A chunkserver
// without a host counts as a machine of its own.
func (o *outlook) machines(members []chunk.Member, except ...chunk.ChunkserverID) (n int) {
	hosts := make([]string, 0, 8)
	for _, m := range members {
		if host := o.chunkservers[m.Chunkserver].host; !slices.Contains(except, m.Chunkserver) && (host == "" || !slices.Contains(hosts, host)) {
			hosts = append(hosts, host)
		}
	}
	return len(hosts)
}

// sharesHost reports whether a chunkserver is on the machine of any other of members.
func (o *outlook) sharesHost(id chunk.ChunkserverID, members []chunk.Member) bool {
	host := o.chunkservers[id].host
	return host != "" && slices.ContainsFunc(members, func(m chunk.Member) bool {
		return m.Chunkserver != id && o.chunkservers[m.Chunkserver].host == host
	})
}

// losesSecondMachine reports whether some members span several machines, while the members that stay are
// all on one machine.
func (o *outlook) losesSecondMachine(members, staying []chunk.Member) bool {
	return len(staying) < len(members) && o.machines(staying) < min(redundant, o.machines(members))
}

// narrowingAccepted reports whether an operator has accepted that a copyset's class leaves it on so
// few machines.
func (p *placement) narrowingAccepted(config chunk.Copyset, machines int) bool {
	accepted := p.span(config.ID).machines
	return accepted > 0 && machines >= min(accepted, p.wanted(config), p.machines(config.Members))
}

// replacing returns the move that replaces the member from with the chunkserver to.
func (p *placement) replacing(config chunk.Copyset, from, to *disk) move {
	var buffer [8]chunk.Member
	machines := p.machines(append(append(buffer[:0], config.Members...), chunk.Member{Chunkserver: to.id}), from.id)
	overlap := p.common(to, config.Members) - to.overlapWith(&from.serverStatus) // after the move
	m := move{
		from: from.id, to: to.id, must: from.draining || from.space >= marginal,
		spread: p.common(from, config.Members) - overlap, relief: from.fillWith(0) / to.fillWith(p.span(config.ID).weight),
	}
	if machines < p.machines(config.Members) {
		m.spread = min(m.spread, -commonHost) // even if the disks of a machine claim different zones
	}
	m.misplaced = p.misplaced(config, from.id) && (!m.narrows() || p.narrowingAccepted(config, machines))
	return m
}

// mayChangeClass reports whether a member is of another class, and a chunkserver of the right one can
// replace it.
func (p *placement) mayChangeClass(config chunk.Copyset, id chunk.ChunkserverID) bool {
	if !p.misplaced(config, id) {
		return false
	}
	to, ok := p.bestCandidate(config, id)
	return ok && p.replacing(config, p.disk(id), p.disk(to)).misplaced
}

// located reports whether all chunkservers of a class, except those down for long, have reported a
// host, and either all or none a zone. Until then the overlap may be underestimated, so no replica
// is moved to reduce it.
func (o *outlook) located(class string) bool {
	chunkservers, hosts, zones := 0, 0, 0
	for _, seen := range o.chunkservers {
		if seen.standing == away || seen.class != class {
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

// penalty is count for ranks.
func penalty(so bool) float64 { return float64(count(so)) }

// bestCandidate returns the best chunkserver of a copyset's class to join it in place of the leaving
// members. It prefers free space, then low overlap with the remaining members, few resyncs in
// progress, and a low fill. The caller must wait if the result is busy. A missing replica also avoids drives that may lag.
//
// A replica that is missing or being drained goes to a machine without another replica, even if that
// machine has little space left. An in-sync replica that leaves for lack of space never goes to the machine
// that has all the other replicas.
func (p *placement) bestCandidate(config chunk.Copyset, leaving ...chunk.ChunkserverID) (best chunk.ChunkserverID, ok bool) {
	return p.bestAmong(p.candidates(config), config, leaving)
}

// bestAmong is bestCandidate for the given candidates.
func (p *placement) bestAmong(candidates []*disk, config chunk.Copyset, leaving []chunk.ChunkserverID) (best chunk.ChunkserverID, ok bool) {
	s := p.span(config.ID)
	// While a member lacks space, writes may fail. The copyset then waits for no candidate's maintenance.
	urgent := slices.ContainsFunc(config.Members, func(m chunk.Member) bool { return p.lacksSpace(config, m.Chunkserver) })
	degraded := countInSync(config) < p.wanted(config)
	forSpace, needed := false, degraded
	for _, id := range leaving {
		forSpace = forSpace || p.lacksSpace(config, id) && !p.disk(id).draining
		needed = needed || p.disk(id).draining
	}
	staying, live := make([]*disk, 0, 4), make([]chunk.Member, 0, 4)
	for _, m := range config.Members {
		if slices.Contains(leaving, m.Chunkserver) {
			continue
		}
		staying = append(staying, p.disk(m.Chunkserver))
		if m.State != chunk.Out {
			live = append(live, m)
		}
	}
	needsSecond := forSpace && p.wanted(config) > 1 && p.losesSecondMachine(config.Members, live)
	var least [12]float64
	for _, d := range candidates {
		shares := (needsSecond || needed && !forSpace) && p.sharesHost(d.id, live)
		if config.Member(d.id) != nil || shares && needsSecond && countInSync(config) >= p.wanted(config) {
			continue
		}
		// Ranks compare lexicographically.
		rank := [...]float64{
			penalty(p.refuses(d.id, config.ID)), penalty(shares), penalty(p.journalMayHang(d)), penalty(d.space != ample), penalty(urgent && d.maintenance),
			float64(d.overlap(staying)), penalty(degraded && d.trust >= laggedOften), penalty(degraded && p.besideLaggard(config, d)),
			penalty(d.busy()) + penalty(!d.hasRoom()), d.fillWith(s.weight), scramble(d.id, uint32(config.ID)), float64(d.id),
		}
		if (!ok || slices.Compare(rank[:], least[:]) < 0) && p.canJoin(config, d.id) {
			best, least, ok = d.id, rank, true
		}
	}
	return best, ok
}

// candidates returns the chunkservers that a copyset may use or wait for. With one in-sync member it
// waits for none. If its writes are blocked, only resyncs of the same urgency make a chunkserver busy.
func (p *placement) candidates(config chunk.Copyset) []*disk {
	class, inSync := p.span(config.ID).class, countInSync(config)
	switch {
	case inSync < config.WriteMinimum():
		return slices.DeleteFunc(slices.Concat(p.targets[class], p.reserves[class]), func(d *disk) bool { return d.unblocking >= maxJoining })
	case inSync < min(redundant, p.wanted(config)):
		return slices.DeleteFunc(slices.Clone(p.targets[class]), (*disk).busy)
	}
	return p.targets[class]
}

// refuses reports whether a replica is known not to fit on a chunkserver.
func (o *outlook) refuses(chunkserver chunk.ChunkserverID, id chunk.CopysetID) bool {
	return o.refused[copyID{id, chunkserver}]
}

// busy reports whether a chunkserver has reached maxJoining.
func (d *disk) busy() bool { return d.joining >= maxJoining }

// hasRoom reports whether a chunkserver has the space for one more resync that only serves balance.
func (d *disk) hasRoom() bool { return d.joining+d.withheld < maxJoining }

// A move replaces one member of a copyset with another chunkserver.
type move struct {
	from, to  chunk.ChunkserverID
	must      bool    // from is draining or full
	misplaced bool    // from is of another class, and the move leaves enough machines and zones
	spread    int     // reduction in overlap
	relief    float64 // fill of from now, divided by that of to afterward
}

// narrows reports whether a move puts more members in one zone or on one machine. A shared journal device does not
// count, because it needs no operator's consent.
func (m move) narrows() bool { return m.spread < -commonHost/2 }

// move finds the best move for a copyset that has all its replicas. An optional move must reduce
// the overlap, or preserve it and improve the balance, which guarantees termination.
func (p *placement) move(config chunk.Copyset) (best move, ok bool) {
	s := p.span(config.ID)
	if p.wellPlaced(config) {
		return best, false
	}
	for _, m := range config.Members {
		to, found := p.bestCandidate(config, m.Chunkserver)
		if !found {
			continue
		}
		next := p.replacing(config, p.disk(m.Chunkserver), p.disk(to))
		rank := cmp.Or(count(next.must)-count(best.must), count(next.misplaced)-count(best.misplaced),
			next.spread-best.spread, cmp.Compare(next.relief, best.relief), count(best.from == config.Primary))
		if !ok || rank > 0 {
			best, ok = next, true
		}
	}
	if !ok {
		return best, false
	}
	switch from, to := p.disk(best.from), p.disk(best.to); {
	case to.busy():
		return best, false // wait for the best target
	case p.refuses(best.to, config.ID):
		return best, false
	case to.maintenance:
		return best, false // wait for the best target
	case best.narrows() && from.removal == fsm.SafeRemoval:
		return best, false // the operator has not accepted fewer machines or zones
	case best.must:
		return best, from.draining || !p.mustRation(config, from.id, to.id)
	case to.space != ample || s.restored:
		return best, false
	case p.paused[config.ID]:
		return best, false
	case best.misplaced:
		return best, true
	case p.degraded[s.class]:
		return best, false
	case best.spread > 0:
		return best, p.located(s.class)
	default:
		return best, best.spread == 0 && best.relief > 1+moveMargin && s.measured && to.hasRoom()
	}
}

// wellPlaced reports whether a copyset certainly needs no move. That is true for almost all of them,
// and much cheaper to see than the best candidate for each member.
func (p *placement) wellPlaced(config chunk.Copyset) bool {
	lowest := p.lowestFill(p.span(config.ID))
	return !slices.ContainsFunc(config.Members, func(m chunk.Member) bool {
		d := p.disk(m.Chunkserver)
		return d.draining || d.space >= marginal || p.misplaced(config, d.id) || d.fillWith(0)/lowest > 1+moveMargin || p.common(d, config.Members) > 0
	})
}

// lowestFill returns the lowest fill that a replica of a span can have on a chunkserver that has
// room for it, as of the first call. A move that later changes make possible waits for the next plan.
func (p *placement) lowestFill(s span) float64 {
	lowest, known := p.lowest[s.First]
	if !known {
		lowest = math.Inf(1)
		for _, d := range p.targets[s.class] {
			if d.space == ample && d.hasRoom() {
				lowest = min(lowest, d.fillWith(s.weight))
			}
		}
		set(&p.lowest, s.First, lowest)
	}
	return lowest
}
