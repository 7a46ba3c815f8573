package history

import "time"

const (
	// Step is the interval of a sample.
	Step = 15 * time.Second
	// Retention is the age up to which a Store has frames.
	Retention = 366 * day

	day = 24 * time.Hour

	// slots is the number of slots in all tiers.
	slots = 2048
	// maxPoints limits the frames that one query reads.
	maxPoints = 400
)

// tiers is part of the file format. Each step is a multiple of the previous one.
var tiers = [...]struct {
	step  time.Duration
	first int64 // slot
	slots int64
}{
	{Step, 0, 336},               // 84 minutes
	{5 * time.Minute, 336, 576},  // 2 days
	{30 * time.Minute, 912, 384}, // 8 days
	{2 * time.Hour, 1296, 384},   // 32 days
	{24 * time.Hour, 1680, 368},  // a year
}

const lastTier = len(tiers) - 1

// An interval is the time that one frame covers. The zero value stands for none.
type interval struct {
	tier   int
	number int64 // steps of the tier since the Unix epoch
}

// intervalAt returns the interval of a tier that contains t.
func intervalAt(tier int, t time.Time) interval {
	return interval{tier, max(0, t.Unix()) / int64(tiers[tier].step/time.Second)}
}

func (i interval) start() time.Time {
	return time.Unix(i.number*int64(tiers[i.tier].step/time.Second), 0)
}

func (i interval) end() time.Time { return i.next().start() }

func (i interval) next() interval { return interval{i.tier, i.number + 1} }

func (i interval) slot() int64 { return tiers[i.tier].first + i.number%tiers[i.tier].slots }

// parent returns the interval of the next tier that contains i. The last tier has no parents.
func (i interval) parent() interval { return intervalAt(i.tier+1, i.start()) }

// children returns the intervals of the previous tier that i contains.
func (i interval) children() (all []interval) {
	for child := intervalAt(i.tier-1, i.start()); child.start().Before(i.end()); child = child.next() {
		all = append(all, child)
	}
	return all
}

// current reports whether i has begun, and its slot is not yet due for a later interval.
func (i interval) current(now time.Time) bool {
	age := intervalAt(i.tier, now).number - i.number
	return age >= 0 && age <= tiers[i.tier].slots
}

// A Period is the time that a query covers.
type Period struct {
	From, To time.Time
	Now      time.Time // the present, which determines the tiers that reach back to From
}

// tier returns the finest tier that covers p with at most maxPoints frames.
func (p Period) tier() int {
	for t := range lastTier {
		retained := p.Now.Sub(p.From) <= time.Duration(tiers[t].slots)*tiers[t].step
		if retained && p.To.Sub(p.From) <= maxPoints*tiers[t].step {
			return t
		}
	}
	return lastTier
}

// Step returns the time that each point of a query of p covers.
func (p Period) Step() time.Duration { return tiers[p.tier()].step }

// intervals returns the current intervals that overlap p, oldest first.
func (p Period) intervals() []interval { return p.intervalsUntil(p.To) }

// intervalsUntil is like intervals, with the same step and another end.
func (p Period) intervalsUntil(end time.Time) (all []interval) {
	for i := intervalAt(p.tier(), p.From); i.start().Before(end); i = i.next() {
		if i.current(p.Now) {
			all = append(all, i)
		}
	}
	return all
}
