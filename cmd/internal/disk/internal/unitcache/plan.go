package unitcache

const (
	// zoneUnits is the size of a zone, which is 16 MiB. A file system places related data close together.
	zoneUnits = 64

	// maxZones limits the zones whose reads the plan counts.
	maxZones = 1 << 15

	// maxNearby limits the units that wait for a prefetch because of reads near them.
	maxNearby = 128 * zoneUnits

	// The replay may be initialLead units ahead of the job. Each of its units that the job reads adds leadPerHit.
	// So a job that reads other data than its predecessor pays only for the start of the replay.
	initialLead = 512
	leadPerHit  = 3

	// Each prefetch of a nearby unit costs one credit. A read earns creditsPerHit if its unit was prefetched, and
	// otherwise the cost of its miss. Without that bound, a few hundred random reads would fetch all of a large database.
	maxCredits    = 1024
	creditsPerHit = 6
)

// A plan selects the units to prefetch.
type plan struct {
	capacity int // of the directory, in units; prefetches must not evict each other before their use

	replay   []int64
	inReplay map[int64]bool
	replayed int // the number of units that next has taken from replay
	hits     int // the number of units in replay that the job has read

	uses    map[int64]int // the number of units that the job has read, by zone
	nearby  []int64       // a stack, because the latest miss shows best where the job reads now
	credits int
}

func newPlan(replay []int64, capacity int) plan {
	p := plan{capacity: capacity, credits: maxCredits, replay: replay, inReplay: make(map[int64]bool, len(replay)), uses: make(map[int64]int)}
	for _, index := range replay {
		p.inReplay[index] = true
	}
	return p
}

// use records the job's first read of a unit. reach and missCost are those of the link.
func (p *plan) use(index int64, isMiss bool, reach, missCost int) {
	if p.inReplay[index] {
		p.hits++
	}
	earned := creditsPerHit
	if isMiss {
		earned = missCost
	}
	p.credits = min(p.credits+earned, maxCredits)

	if len(p.uses) >= maxZones {
		clear(p.uses)
	}
	zone := index / zoneUnits
	p.uses[zone]++

	// A job that has read half of a zone probably continues in the next one.
	if p.uses[zone] == zoneUnits/2 && !p.inReplay[index] {
		p.addLast((zone+1)*zoneUnits, reach)
	}

	isClustered := p.uses[zone-1]+p.uses[zone]+p.uses[zone+1] > 1
	if isMiss && isClustered {
		p.addFirst(index, 1+reach)
	}
}

// addFirst selects units of a zone ahead of all others.
func (p *plan) addFirst(first int64, count int) {
	p.nearby = append(p.nearby, stackOf(first, count)...)
	p.trim()
}

// addLast selects units of a zone after all other nearby units.
func (p *plan) addLast(first int64, count int) {
	p.nearby = append(stackOf(first, count), p.nearby...)
	p.trim()
}

// trim drops the least urgent nearby units if there are too many.
func (p *plan) trim() {
	excess := len(p.nearby) - min(maxNearby, p.capacity/4)
	p.nearby = p.nearby[max(excess, 0):]
}

// stackOf returns up to count consecutive units, with first on top. They wrap around at the end of first's zone.
func stackOf(first int64, count int) (stack []int64) {
	zoneStart := first / zoneUnits * zoneUnits
	for i := int64(min(count, zoneUnits)) - 1; i >= 0; i-- {
		stack = append(stack, zoneStart+(first+i)%zoneUnits)
	}
	return stack
}

// next returns the next missing unit to prefetch. This job's misses take precedence over the replay, which may be wrong.
func (p *plan) next(isMissing func(index int64) bool) (index int64, ok bool) {
	for len(p.nearby) > 0 && p.credits > 0 {
		top := len(p.nearby) - 1
		index, p.nearby = p.nearby[top], p.nearby[:top]
		if isMissing(index) {
			p.credits--
			return index, true
		}
	}

	lead := min(initialLead+leadPerHit*p.hits, p.capacity/2)
	for p.replayed < min(p.hits+lead, len(p.replay)) {
		index = p.replay[p.replayed]
		p.replayed++
		if isMissing(index) {
			return index, true
		}
	}
	return 0, false
}
