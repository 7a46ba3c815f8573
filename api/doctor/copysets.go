package doctor

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
)

// maxResyncDelay is how long a replica may wait for its resync before that is a message.
const maxResyncDelay = 2 * time.Minute

var (
	resyncKey   = key("resync", "")
	singleKey   = key("single", "")
	lackingKey  = key("degraded", "")
	listDrives  = run("check the drives", "localsnap drive list")
	watchResync = wait("wait for the resync to finish", "localsnap top")
)

// A group counts copysets in the same condition and records the state of their members.
type group struct {
	copysets int
	pools    map[string]int                // its number of copysets in each
	members  map[uint64]client.MemberState // worst state, by chunkserver
	current  map[uint64]bool               // the members that are in sync in any of the copysets
	since    uint64                        // the earliest StaleSince
}

func (g *group) add(set client.Copyset) {
	g.copysets++
	g.since = earliest(g.since, set.StaleSince)
	if g.members == nil {
		g.pools, g.members, g.current = make(map[string]int), make(map[uint64]client.MemberState), make(map[uint64]bool)
	}
	g.pools[set.Pool]++
	for _, m := range set.Members {
		g.members[m.Chunkserver] = max(g.members[m.Chunkserver], m.State)
		g.current[m.Chunkserver] = g.current[m.Chunkserver] || m.State == client.MemberInSync
	}
}

func (g *group) has(c client.Chunkserver) bool { return g.members[c.ID] != 0 }

// inPools names the pools of g. With one pool, that goes without saying.
func (e *examination) inPools(g group) string {
	if len(e.Pools.Pools) < 2 {
		return ""
	}
	return fmt.Sprintf(" in %s %s", english.PluralWord(len(g.pools), "pool", ""), firstFew(slices.Sorted(maps.Keys(g.pools))))
}

// share describes g as a part of the data in its pools. It is an estimate, which assumes that the
// copysets of a pool hold equal amounts.
func (e *examination) share(g group) string {
	var share WeightedPercent
	for name, affected := range g.pools {
		p := client.Pool{Unmeasured: true}
		if i := slices.IndexFunc(e.Pools.Pools, func(p client.Pool) bool { return p.Name == name }); i >= 0 {
			p = e.Pools.Pools[i]
		}
		share.Add(affected, e.poolSizes[name], p.Used, !p.Unmeasured)
	}
	return share.String() + " of the data" + e.inPools(g)
}

// checkCopysets reports the copysets that lack replicas, unless a finding about their cause does.
func checkCopysets(e *examination) {
	var seeking, waiting, alone, lacking, syncing group
	rolledBack := e.rolledBack()
	sparse := false // a copyset in seeking has fewer than three replicas
	for _, set := range e.Pool.Copysets {
		inSync, replicas := e.current(set), set.ReplicaCount()
		resyncs := func(m client.CopysetMember) bool { return m.State == client.MemberSyncing && e.up(m.Chunkserver) }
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
		case inSync < replicas && slices.ContainsFunc(set.Members, resyncs):
			syncing.add(set)
		case inSync < replicas:
			lacking.add(set)
		}
	}
	reportSeeking(e, seeking, sparse)
	if waiting.copysets > 0 {
		e.add(Finding{
			Key: key("blocked", ""), Severity: Problem, Title: "writes are blocked", What: e.share(waiting) + " has fewer than two replicas in sync",
			Why: "Writes to that data block, because a write needs two durable replicas.", Actions: append(e.complete(waiting), listDrives),
		}).absorbedBy(e.unavailablePool(waiting))
	}
	if syncing.copysets > 0 {
		e.add(Finding{
			Key: resyncKey, Severity: Warning, Title: "replicas are resyncing", What: "replicas of " + e.share(syncing) + " are resyncing",
			Why: "That data tolerates one failure fewer until the resync finishes.", Actions: steps(wait("wait, and do not restart nodes meanwhile", "localsnap top")),
		}).quiet(copying).absorbedBy(cmp.Or(e.outage(anyChunkserver), e.networkCause(syncing)))
	}
	if alone.copysets > 0 {
		e.add(Finding{
			Key: singleKey, Severity: Problem, Title: "data has only one replica", What: e.share(alone) + " has only one of two replicas in sync",
			Why: e.alone(alone) + e.delays(alone), Actions: append(e.complete(alone), listDrives),
		}).absorbedBy(cmp.Or(e.outage(alone.has), e.networkCause(alone))).quiet(e.whileCopying()).quietFor(maxResyncDelay)
	}
	if lacking.copysets > 0 {
		e.add(Finding{
			Key: lackingKey, Severity: Problem, Title: "replicas are missing", What: e.share(lacking) + " is degraded, and no resync is running",
			Why: "If another replica fails, I/O blocks." + e.delays(lacking), Actions: append(e.complete(lacking), listDrives),
		}).absorbedBy(e.whyLacking(lacking)).quietFor(maxResyncDelay)
	}
}

// reportSeeking reports the copysets that have not found their replicas after a restore.
func reportSeeking(e *examination, seeking group, sparse bool) {
	if seeking.copysets == 0 || len(e.away(func(c client.Chunkserver) bool { return c.Awaited })) > 0 { // see checkChunkservers
		return
	}
	if reportFork(e) {
		return
	}
	unlisted := client.Chunkserver{ID: 0} // stands for those that are not in the metadata
	do := steps(hand("start the drives that joined after the backup"), e.anywhere("server").search("see what is missing", "copysets.*wait"), declareLost(unlisted))
	if sparse { // they wait even then if no complete replica is left
		do = append(do, giveUp(Recreate, unlisted))
	}
	e.add(Finding{
		Key: key("unlocated", ""), Severity: Problem, Title: "replicas have not been located", What: "the replicas of " + e.share(seeking) + " have not been located",
		Why:     "The cluster was restored, and drives unknown to it may hold the latest replicas, so continuing without them can lose acknowledged writes.",
		Actions: do,
	})
}

// whyLacking returns the key of a finding that explains why g is not being resynced, or "".
func (e *examination) whyLacking(g group) string {
	cause := cmp.Or(e.outage(g.has), e.networkCause(g))
	for _, c := range e.filter(func(c client.Chunkserver) bool { return g.members[c.ID] == client.MemberOut }) {
		cause = cmp.Or(cause, e.shown(keyOf("slow", c)))
		if c.OutOfSpace() || c.Crowded > 0 {
			cause = cmp.Or(cause, e.shown(keyOf("space", c)))
		}
	}
	return cmp.Or(cause, e.shown(resyncKey)) // the leader starts only a few resyncs at a time
}

// complete returns the steps that restore g's missing replicas: start stopped members,
// free space, or wait for a resync. If none applies, the only step is to investigate.
func (e *examination) complete(g group) (do []Action) {
	do = e.start(e.away(g.has)...)
	var investigate []Action
	full, syncing := false, false
	for _, c := range e.Fleet.Chunkservers {
		switch {
		case !c.Connected:
		case g.members[c.ID] == client.MemberOut:
			resyncLacksSpace := c.Crowded > 0 || c.ResyncDelay == client.DelayMargin
			full = full || c.OutOfSpace() || resyncLacksSpace
			next := e.at(c).logs("check its drive and network, and why its replica is out")
			if c.ResyncDelay == client.DelaySpace {
				next = wait("wait for the resync to begin", "localsnap top")
			}
			investigate = append(investigate, next)
		case g.members[c.ID] == client.MemberSyncing:
			syncing = true
		}
	}
	if full {
		do = append(do, free())
	}
	if syncing {
		do = append(do, watchResync)
	}
	if len(do) > 0 {
		return do
	}
	return investigate
}
