package fleet

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// maxReasons bounds the number of chunkservers that Why describes.
const maxReasons = 8

// Why explains, for the log, how the configurations just returned by Decide affect each
// chunkserver.
func (f *Fleet) Why(next []chunk.Copyset) string { return f.last.why(f.copysets, next) }

func (o *outlook) why(present, next []chunk.Copyset) string {
	reasons := make(map[chunk.ChunkserverID]map[string]bool)
	for _, config := range next {
		before := present[config.ID]
		for _, id := range members(before, config) {
			reason := o.change(before, config, id)
			if reason == "" {
				continue
			}
			if reasons[id] == nil {
				reasons[id] = make(map[string]bool)
			}
			reasons[id][reason] = true
		}
	}
	var lines []string
	for _, id := range slices.Sorted(maps.Keys(reasons)) {
		all := slices.Sorted(maps.Keys(reasons[id]))
		all = slices.CompactFunc(all, func(a, b string) bool { return strings.HasPrefix(b, a+", as ") }) // keep only the shorter of two matching reasons
		lines = append(lines, fmt.Sprintf("chunkserver %d %s", id, strings.Join(all, " and ")))
	}
	if more := len(lines) - maxReasons; more > 0 {
		lines = append(lines[:maxReasons], fmt.Sprintf("%d more", more))
	}
	return strings.Join(lines, "; ")
}

// An Eviction records that replicas on a chunkserver are taken out for one reason.
type Eviction struct {
	Chunkserver chunk.ChunkserverID
	Reason      string // the predicate of a sentence about the chunkserver
	Copysets    []chunk.CopysetID
}

// Evictions returns all replicas that the configurations just returned by Decide take out, with the
// evidence. Unlike Why, it omits none.
func (f *Fleet) Evictions(now time.Time, next []chunk.Copyset) (evictions []Eviction) {
	for _, config := range next {
		before := f.copysets[config.ID]
		for _, m := range config.Members {
			id := m.Chunkserver
			if was := before.Member(id); m.State != chunk.Out || was == nil || was.State == chunk.Out {
				continue
			}
			reason := f.last.unfitReason(before, config, id) + f.evidence(now, id)
			i := slices.IndexFunc(evictions, func(e Eviction) bool { return e.Chunkserver == id && e.Reason == reason })
			if i < 0 {
				i, evictions = len(evictions), append(evictions, Eviction{Chunkserver: id, Reason: reason})
			}
			evictions[i].Copysets = append(evictions[i].Copysets, config.ID)
		}
	}
	return evictions
}

// evidence returns the measurements behind a chunkserver's status in the last decision, in
// parentheses, or "" if there are none.
func (f *Fleet) evidence(now time.Time, id chunk.ChunkserverID) string {
	const precision = 10 * time.Microsecond
	switch seen, s := f.last.chunkservers[id], f.sessions[id]; {
	case seen.standing >= failed && f.gone[id]:
		return " (its port refuses connections)"
	case seen.standing >= failed:
		return fmt.Sprintf(" (no heartbeat for %.1f s)", f.Silent(now, f.lastContact[id]).Seconds())
	case seen.disk >= stalled && s != nil:
		return fmt.Sprintf(" (a write has waited for %.1f s)", s.disk.stalled.Seconds())
	case seen.speed == evicted:
		return fmt.Sprintf(" (%v per sync, other disks %v)", f.slowDisks[id].latency.Round(precision), f.slowDisks[id].usual.Round(precision))
	}
	return ""
}

// members returns the chunkservers in either configuration.
func members(a, b chunk.Copyset) (ids []chunk.ChunkserverID) {
	for _, m := range slices.Concat(a.Members, b.Members) {
		ids = append(ids, m.Chunkserver)
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// change describes how a chunkserver's role changes in the next configuration, or returns "" if it
// does not.
func (o *outlook) change(before, next chunk.Copyset, id chunk.ChunkserverID) string {
	was, is := before.Member(id), next.Member(id)
	switch {
	case orphaned(before):
		return "has an existing replica"
	case was == nil:
		return "gets a replica"
	case is == nil:
		return "drops a replica" + because(o.unfitReason(before, next, id))
	case was.State != is.State && is.State == chunk.Out:
		return "is out" + because(o.unfitReason(before, next, id))
	case was.State != is.State && is.State == chunk.Syncing:
		return "is resyncing"
	case was.State != is.State:
		return "is in sync"
	case was.Incarnation != is.Incarnation:
		return "was restarted"
	case next.Primary == id && before.Primary != id:
		return "becomes primary"
	case next.Primary != id && before.Primary == id && o.chunkservers[id].speed >= demoted:
		return "is no longer primary, as it has a slow disk"
	case next.Primary != id && before.Primary == id && o.chunkservers[id].maintenance:
		return "is no longer primary, as it is in maintenance"
	case next.Primary != id && before.Primary == id && o.chunkservers[id].isolated:
		return "is no longer primary, as it is unreachable at its main address"
	case next.Primary == id && next.Replicas != before.Replicas:
		return fmt.Sprintf("leads a copyset whose replica count becomes %d", next.ReplicaCount())
	}
	return ""
}

func because(reason string) string {
	if reason == "" {
		return ""
	}
	return ", as it " + reason
}

// unfitReason returns the most serious reason why a member is unfit for a copyset.
func (o *outlook) unfitReason(before, next chunk.Copyset, id chunk.ChunkserverID) string {
	switch m := o.judge(before, memberOf(before, id)); {
	case m.standing == away:
		return "has been down too long"
	case m.standing >= failed:
		return "has failed"
	case slices.Contains(o.reports[before.ID].Corrupt, id):
		return "has a corrupt entry in its journal"
	case m.data == outdated && m.hasGaps:
		return "has lost journal records"
	case m.data == outdated && !slices.Contains(o.reports[before.ID].Suspects, id):
		return "has less than it once reported: its directory is an older copy, or its disk lost writes"
	case o.suspects[copyID{before.ID, id}] != 0:
		return "lost acknowledged writes"
	case m.space == full:
		return "is full"
	case m.space == marginal:
		return "is full but for its margin"
	case m.room >= cramped:
		return "has no space for a resync"
	case o.laggards[copyID{before.ID, id}]:
		return "has lagged for too long"
	case m.disk == hung:
		return "hangs"
	case o.chunkservers[id].disk >= stalled:
		return "has stalled on its disk"
	case m.disk == stalled:
		return "is lagging"
	case o.partitioned(next.Primary, id):
		return fmt.Sprintf("and chunkserver %d can't reach each other", next.Primary)
	case m.speed == evicted:
		return "has a slow disk"
	case o.outvoted[before.ID] == id:
		return "differs from the other replicas"
	case m.draining:
		return "is draining"
	}
	return ""
}
