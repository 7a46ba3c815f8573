package doctor

import (
	"fmt"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
)

// away returns the chunkservers that are known to be down and satisfy which.
func (e *Evidence) away(which func(client.Chunkserver) bool) (away []client.Chunkserver) {
	for i := range e.Fleet.Chunkservers {
		if c := &e.Fleet.Chunkservers[i]; !c.Connected && !c.Unheard && which(*c) {
			away = append(away, *c)
		}
	}
	return away
}

// A group counts copysets in the same condition and records the state of their members.
type group struct {
	copysets int
	members  map[uint64]client.MemberState // worst state, by chunkserver
	current  map[uint64]bool               // the members that are in sync in any of the copysets
	since    uint64                        // the earliest StaleSince
}

func (g *group) add(set client.Copyset) {
	g.copysets++
	g.since = earliest(g.since, set.StaleSince)
	if g.members == nil {
		g.members, g.current = make(map[uint64]client.MemberState), make(map[uint64]bool)
	}
	for _, m := range set.Members {
		g.members[m.Chunkserver] = max(g.members[m.Chunkserver], m.State)
		g.current[m.Chunkserver] = g.current[m.Chunkserver] || m.State == client.MemberInSync
	}
}

// unknown stops copysets from waiting for chunkservers that are not in the metadata.
var unknown = Action{Do: Remove, Role: "chunkserver", IDs: []string{"0"}, If: Lost, GivesUp: true}

func checkCopysets(e *Evidence, found *findings) {
	up := make(map[uint64]bool)
	for _, c := range e.Fleet.Chunkservers {
		up[c.ID] = c.Connected || c.Unheard
	}
	var seeking, waiting, alone, lacking, syncing group
	rolledBack := e.rolledBack()
	sparse := false // a copyset in seeking has fewer than three replicas
	for _, set := range e.Pool.Copysets {
		there := make(map[client.MemberState]int)
		for _, m := range set.Members {
			if up[m.Chunkserver] {
				there[m.State]++
			}
		}
		inSync, replicas := there[client.MemberInSync], set.ReplicaCount()
		switch {
		case len(set.Members) == 0:
			seeking.add(set)
			sparse = sparse || replicas < 3
		case rolledBack[set.ID]: // see checkRolledBack
		case inSync == 0 && replicas < 3: // see checkStranded
		case inSync == 1 && replicas == 2:
			alone.add(set)
		case inSync < 2 && replicas == 3:
			waiting.add(set)
		case inSync < replicas && there[client.MemberSyncing] > 0:
			syncing.add(set)
		case inSync < replicas:
			lacking.add(set)
		}
	}
	of := func(g group, one, many string) string {
		return fmt.Sprintf("%d of %d copysets %s", g.copysets, len(e.Pool.Copysets), english.PluralWord(g.copysets, one, many))
	}
	if awaited := e.away(func(c client.Chunkserver) bool { return c.Awaited }); seeking.copysets > 0 && len(awaited) == 0 { // checkDisconnected reports awaited chunkservers
		do := []Action{hand("start the chunkservers that joined after the backup; to see what is missing: journalctl -u localsnap-server -g 'copysets.*wait'"), unknown}
		if sparse { // they wait even then if no complete replica is left
			do = append(do, Action{Do: Recreate, Role: "chunkserver", IDs: []string{"0"}, If: Lost, GivesUp: true})
		}
		found.add(Problem, of(seeking, "has not located its replicas", "have not located their replicas"),
			"The cluster was restored, and chunkservers unknown to it are missing. They may hold the latest replicas, so continuing without them can lose acknowledged writes.", do...)
	}
	if do, _ := e.complete(waiting); waiting.copysets > 0 {
		found.add(Problem, of(waiting, "has fewer than two replicas in sync", "have fewer than two replicas in sync"), "Writes to them block, because a write needs two durable replicas.",
			append(do, hand("check the replica states: localsnap copyset list"))...)
	}
	if do, _ := e.complete(alone); alone.copysets > 0 {
		found.add(Problem, of(alone, "has only one of two replicas in sync", "have only one of two replicas in sync"), e.alone(alone), do...)
	}
	if do, unclear := e.complete(lacking); lacking.copysets > 0 && unclear { // a known cause has its own finding
		found.add(Problem, of(lacking, "is degraded, and no resync is running", "are degraded, and no resync is running"), "If another replica fails, I/O blocks.",
			append(do, hand("check the replica states: localsnap copyset list"))...)
	}
	if syncing.copysets > 0 {
		found.add(Warning, of(syncing, "is resyncing", "are resyncing"), "They tolerate one failure fewer until the resync finishes.", wait("wait, and do not restart chunkservers meanwhile: localsnap top"))
	}
}

// complete returns the actions that restore g's missing replicas: start stopped members,
// free space, or wait for a resync. If none applies, the cause is unclear and the only
// action is to investigate.
func (e *Evidence) complete(g group) (do []Action, unclear bool) {
	if g.copysets == 0 {
		return nil, false
	}
	do = e.start(e.away(func(c client.Chunkserver) bool { return g.members[c.ID] != 0 })...)
	var out []client.Chunkserver
	full, syncing := false, false
	for _, c := range e.Fleet.Chunkservers {
		switch {
		case !c.Connected:
		case g.members[c.ID] == client.MemberOut:
			out, full = append(out, c), full || c.Full || c.Crowded > 0
		case g.members[c.ID] == client.MemberSyncing:
			syncing = true
		}
	}
	if full {
		do = append(do, free())
	}
	if syncing {
		do = append(do, wait("wait for the resync to finish: localsnap top"))
	}
	if len(do) > 0 {
		return do, false
	}
	look := to(Mend, out...)
	look.Hint = "check its disk and network, and why its replica is out: journalctl -u localsnap-chunkserver"
	return []Action{look}, true
}
