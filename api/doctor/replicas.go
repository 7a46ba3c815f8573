package doctor

import (
	"cmp"
	"fmt"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// replicas returns the largest replica count among the pools and copysets stored on c's class.
func (e *examination) replicas(c client.Chunkserver) int {
	if len(e.Pool.Copysets) == 0 {
		return e.maxReplicas()
	}
	n := e.classes[c.Class].replicas
	for _, p := range e.Pools.Pools { // its copysets may not have reached its count yet
		if p.Class == c.Class {
			n = max(n, p.Replicas)
		}
	}
	return n
}

// maxReplicas returns the largest replica count of any pool.
func (e *Evidence) maxReplicas() (n int) {
	for _, p := range e.Pools.Pools {
		n = max(n, p.Replicas)
	}
	if n == 0 { // the server does not list pools
		for _, set := range e.Pool.Copysets {
			n = max(n, set.ReplicaCount())
		}
	}
	return cmp.Or(n, 3)
}

// needed reports whether the other chunkservers of c's class are too few to hold all replicas.
func (e *examination) needed(c client.Chunkserver) bool {
	takers := e.filter(func(o client.Chunkserver) bool {
		return o.ID != c.ID && o.Class == c.Class && e.up(o.ID) && !o.Draining && !o.OutOfSpace()
	})
	return len(takers) < e.replicas(c)
}

// checkStranded reports the copysets of one or two replicas whose in-sync members are all down. Only
// the operator can decide that those will not return.
func checkStranded(e *examination) {
	var stale, gone group
	rolledBack := e.rolledBack()
	for _, set := range e.Pool.Copysets {
		switch {
		case set.ReplicaCount() == 3, len(set.Members) == 0, rolledBack[set.ID], e.current(set) > 0:
		case len(set.Fallback) > 0:
			stale.add(set)
		default:
			gone.add(set)
		}
	}
	report := func(kind string, g group, why string, last Verb) {
		if g.copysets == 0 {
			return
		}
		current := e.away(func(c client.Chunkserver) bool { return g.current[c.ID] })
		found := e.add(Finding{
			Key: key("stranded", kind), Severity: Problem, Title: "the " + kind + " replicas of some data are down",
			What: e.share(g) + " has current replicas only on " + e.names(current),
			Why:  why, Actions: append(e.start(current...), giveUp(last, current...)),
		})
		if e.unavailablePool(g) != "" {
			found.quietFor(firm) // until then it would say no more than the pool's finding
		}
	}
	report("current", stale, fmt.Sprintf("I/O waits. The other replicas have been stale since %s, and continuing from them loses all later writes.", e.when(stale.since)), AcceptLoss)
	report("only", gone, "I/O waits, and there is no other replica. Recreating the replicas as empty ones damages every volume that has data in them.", Recreate)
}

// when formats a time in microseconds since the epoch, and its age.
func (e *Evidence) when(micros uint64) string {
	t := time.UnixMicro(int64(micros))
	return fmt.Sprintf("%s (%v ago)", t.UTC().Format("2006-01-02 15:04:05 UTC"), max(0, e.Now.Sub(t)).Round(time.Second))
}

// alone describes the risk to copysets that run on one of their two replicas.
func (e *examination) alone(g group) string {
	since := ""
	if g.since != 0 {
		since = " since " + e.when(g.since)
	}
	return fmt.Sprintf("Writes%s%s are on one drive only, and are lost if it fails.", e.inPools(g), since)
}

// earliest returns the smaller of two times, ignoring zeros.
func earliest(a, b uint64) uint64 { return min(cmp.Or(a, b), cmp.Or(b, a)) }
