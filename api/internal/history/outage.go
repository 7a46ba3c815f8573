package history

import (
	"cmp"
	"slices"
	"time"
)

// An Outage is a time in which a subject did not serve its clients. It has its own times, because the leader may learn
// of it long after it began.
type Outage struct {
	Kind     OutageKind
	From, To time.Time
	Repeated bool // it stands for several outages, and the time between them
}

// OutageKind is the symptom of an outage. Its values are part of the file format.
type OutageKind uint64

// The kinds of outages.
const (
	Hung        OutageKind = iota // requests waited at their gateway
	Leaderless                    // the cluster was off, or had no leader
	Unavailable                   // copysets had too few replicas to accept writes
)

// maxOutages bounds the outages of one subject in one frame.
const maxOutages = 16

// union sorts outages by kind and time, and joins those of one kind that overlap. It modifies its argument.
func union(outages []Outage) (joined []Outage) {
	slices.SortFunc(outages, func(a, b Outage) int { return cmp.Or(cmp.Compare(a.Kind, b.Kind), a.From.Compare(b.From)) })
	for _, o := range outages {
		last := len(joined) - 1
		if last < 0 || joined[last].Kind != o.Kind || o.From.After(joined[last].To) {
			joined = append(joined, o)
			continue
		}

		joined[last].Repeated = joined[last].Repeated || o.Repeated
		if o.To.After(joined[last].To) {
			joined[last].To = o.To
		}
	}
	return joined
}

// addOutages adds outages to f. Beyond maxOutages it joins the closest ones, so that each stays covered.
func (f *figures) addOutages(more ...Outage) {
	if len(more) == 0 {
		return
	}

	f.outages = union(slices.Concat(f.outages, more))
	for len(f.outages) > maxOutages {
		i, found := closestPair(f.outages)
		if !found {
			return
		}
		f.outages[i].To, f.outages[i].Repeated = f.outages[i+1].To, true
		f.outages = slices.Delete(f.outages, i+1, i+2)
	}
}

// closestPair returns the index of the outage in a union that the next one of its kind follows soonest.
func closestPair(outages []Outage) (closest int, found bool) {
	gap := func(i int) time.Duration { return outages[i+1].From.Sub(outages[i].To) }
	for i := range len(outages) - 1 {
		sameKind := outages[i].Kind == outages[i+1].Kind
		if sameKind && (!found || gap(i) < gap(closest)) {
			closest, found = i, true
		}
	}
	return closest, found
}

// Outages returns the outages of a subject that overlap p. A lack of a leader affects all subjects.
func (s *Store) Outages(p Period, subject Subject) []Outage {
	var all []Outage
	for f := range s.since(p, func(s Subject) bool { return s == subject || s == Cluster }) {
		for s, of := range f.subjects {
			for _, o := range of.outages {
				if s == subject || o.Kind == Leaderless {
					all = append(all, o)
				}
			}
		}
	}
	return slices.DeleteFunc(union(all), func(o Outage) bool { return o.From.After(p.To) || o.To.Before(p.From) })
}
