package doctor

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
)

// replicas returns the largest replica count among the pools and copysets stored on c's class.
func (e *Evidence) replicas(c client.Chunkserver) (n int) {
	if len(e.Pool.Copysets) == 0 {
		return e.maxReplicas()
	}
	for _, p := range e.Pools.Pools { // its copysets may not have reached its count yet
		if p.Class == c.Class {
			n = max(n, p.Replicas)
		}
	}
	classes := make(map[uint64]string)
	for _, o := range e.Fleet.Chunkservers {
		classes[o.ID] = o.Class
	}
	for _, set := range e.Pool.Copysets {
		if len(set.Members) == 0 || classes[set.Primary] == c.Class {
			n = max(n, set.ReplicaCount())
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
func (e *Evidence) needed(c client.Chunkserver) bool { return e.takers(c) < e.replicas(c) }

// holdsLast reports whether c has the only current replica of any copyset.
func (e *Evidence) holdsLast(c client.Chunkserver) bool {
	return slices.ContainsFunc(e.Pool.Copysets, func(set client.Copyset) bool {
		return set.ReplicaCount() < 3 && slices.Equal(inSync(set), []uint64{c.ID})
	})
}

// inSync returns the IDs of a copyset's in-sync members.
func inSync(set client.Copyset) (ids []uint64) {
	for _, m := range set.Members {
		if m.State == client.MemberInSync {
			ids = append(ids, m.Chunkserver)
		}
	}
	return ids
}

// checkStranded reports the copysets of one or two replicas whose in-sync members are all down. Only
// the operator can decide that those will not return.
func checkStranded(e *Evidence, found *findings) {
	down := e.away(func(client.Chunkserver) bool { return true })
	isUp := func(id uint64) bool {
		return !slices.ContainsFunc(down, func(c client.Chunkserver) bool { return c.ID == id })
	}
	var stale, gone group
	rolledBack := e.rolledBack()
	for _, set := range e.Pool.Copysets {
		switch {
		case set.ReplicaCount() == 3, len(set.Members) == 0, rolledBack[set.ID], slices.ContainsFunc(inSync(set), isUp):
		case len(set.Fallback) > 0:
			stale.add(set)
		default:
			gone.add(set)
		}
	}
	report := func(g group, why string, giveUp Verb) {
		if g.copysets == 0 {
			return
		}
		current := e.away(func(c client.Chunkserver) bool { return g.current[c.ID] })
		var names []string
		for _, c := range current {
			names = append(names, e.name(c))
		}
		last := to(giveUp, current...).in(Lost)
		last.On, last.GivesUp = nil, true
		found.add(Problem, fmt.Sprintf("%d of %d copysets %s current replicas only on %s",
			g.copysets, len(e.Pool.Copysets), english.PluralWord(g.copysets, "has", "have"), strings.Join(names, ", ")),
			why, append(e.start(current...), last)...)
	}
	report(stale, fmt.Sprintf("I/O waits. The other replicas have been stale since %s, and continuing from them loses all later writes.", e.when(stale.since)), AcceptLoss)
	report(gone, "I/O waits, and there is no other replica. Recreating the copysets damages every volume that has data in them.", Recreate)
}

// when formats a time in microseconds since the epoch, and its age.
func (e *Evidence) when(micros uint64) string {
	t := time.UnixMicro(int64(micros))
	return fmt.Sprintf("%s (%v ago)", t.UTC().Format("2006-01-02 15:04:05 UTC"), max(0, e.Now.Sub(t)).Round(time.Second))
}

// alone describes the risk to copysets that run on one of their two replicas.
func (e *Evidence) alone(g group) string {
	since := ""
	if g.since != 0 {
		since = " since " + e.when(g.since)
	}
	return fmt.Sprintf("Writes%s are on one disk only, and are lost if it fails.", since)
}

// checkSlowDisks reports disks that the leader has demoted for being slow.
func checkSlowDisks(e *Evidence, found *findings) {
	for _, c := range e.Fleet.Chunkservers {
		if c.Latency == 0 {
			continue
		}
		severity, why := Note, "It is not chosen as a primary. Writes wait for it while it is in sync."
		if e.leftOut(c) {
			severity, why = Warning, "Its copysets run degraded without it. It is resynced after a delay that grows each time."
		}
		found.add(severity, fmt.Sprintf("%s has a slow disk: %.1f ms per sync, other disks %.1f ms", e.name(c), float64(c.Latency)/1e3, float64(c.UsualLatency)/1e3),
			why, append([]Action{disk(c, "iostat -x 1; ")}, e.replace(c)...)...)
	}
}

// earliest returns the smaller of two times, ignoring zeros.
func earliest(a, b uint64) uint64 { return min(cmp.Or(a, b), cmp.Or(b, a)) }
