package doctor

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/quote"
)

// checkPlacement checks that replicas are spread across the machines and zones of their class.
func checkPlacement(e *examination) {
	fleet := make([]client.Chunkserver, 0, len(e.Fleet.Chunkservers)) // chunkservers that placement considers
	classes := make(map[uint64]string)
	for _, c := range e.Fleet.Chunkservers {
		classes[c.ID] = c.Class
		if !c.Draining && (c.Connected || c.Copysets > 0) {
			fleet = append(fleet, c)
		}
	}
	if i := slices.IndexFunc(fleet, func(c client.Chunkserver) bool { return c.Zone == "" }); i >= 0 && len(split(fleet, zoneOf)) > 1 {
		e.add(Finding{
			Key: key("zones", ""), Severity: Warning, Title: "some drives have no zone", What: e.name(fleet[i]) + " has no zone, but others do",
			Why: "Replicas are not moved between machines or zones until every drive has a zone.", Actions: steps(run("start it with --zone", e.serveHelp())),
		}).quietFor(stallLimit) // zones are set one machine at a time
		return
	}
	named := slices.ContainsFunc(fleet, func(c client.Chunkserver) bool { return !strings.Contains(c.Address, c.Host) })
	switch oneHost := len(split(fleet, hostOf)) == 1; {
	case oneHost && !named && fleet[0].Host != "":
		e.add(Finding{
			Key: key("hosts", ""), Severity: Note, What: "all replicas are on one machine, so volumes are listed as at-risk",
			Why: "That suits a trial, but no volume survives the loss of this machine.", Actions: steps(hand("for real use, add machines: docs/install/machines.md")),
		})
	case oneHost && named:
		e.add(Finding{
			Key: key("hosts", ""), Severity: Note, What: "all drives have the same --host", Why: "Replicas are not spread across machines.",
			Actions: steps(run("if they run on different machines, give each machine its own --host", "localsnap chunkserver list")),
		})
	}
	checkHosts(e, fleet)
	for _, class := range slices.Compact(slices.Sorted(maps.Values(classes))) {
		disks := slices.DeleteFunc(slices.Clone(fleet), func(c client.Chunkserver) bool { return c.Class != class })
		copysets := slices.DeleteFunc(slices.Clone(e.Pool.Copysets), func(set client.Copyset) bool {
			return slices.ContainsFunc(set.Members, func(m client.CopysetMember) bool { return classes[m.Chunkserver] != class })
		})
		checkSpread(e, class, copysets, "machine", split(disks, hostOf))
		checkSpread(e, class, copysets, "zone", split(disks, zoneOf))
	}
}

// checkNarrowClasses reports the pools whose class spans too few machines or zones.
func checkNarrowClasses(e *examination) {
	staying := slices.DeleteFunc(slices.Clone(e.Fleet.Chunkservers), func(c client.Chunkserver) bool { return c.Draining })
	for _, p := range e.Pools.Pools {
		disks := slices.DeleteFunc(slices.Clone(staying), func(c client.Chunkserver) bool { return c.Class != p.Class })
		machines, class := split(disks, hostOf), cmp.Or(p.Class, "default")
		if _, unknown := machines[""]; unknown || len(disks) < p.Replicas { // see checkPoolSettings
			continue
		}
		more := e.addDrive(fmt.Sprintf("with --class %s on more machines", quote.Argument(class)))
		switch k := key("narrow", p.Name); {
		case p.Unconfirmed:
		case p.Narrowed:
			accept := run("accept that", fmt.Sprintf("localsnap pool set %s --class %s --confirm", quote.Argument(p.Name), quote.Argument(class)))
			e.add(Finding{
				Key: k, Severity: Warning, What: fmt.Sprintf("pool %s has replicas outside class %s, which spans fewer machines or zones", p.Name, class),
				Why: "They stay where they are, because one failure would otherwise take more replicas.", Actions: steps(more, changePool.or(), accept.or()),
			})
		case len(machines) == 1 && p.Moving == 0 && p.Replicas > 1 && len(split(staying, hostOf)) > 1:
			e.add(Finding{
				Key: k, Severity: Warning, What: fmt.Sprintf("pool %s has all its replicas on one machine, because class %s has no other", p.Name, class),
				Why: "If that machine fails, its volumes are unavailable or lost.", Actions: steps(more),
			})
		}
	}
}

func hostOf(c client.Chunkserver) string { return c.Host }

func zoneOf(c client.Chunkserver) string { return c.Zone }

// checkHosts reports machines that count as several because their chunkservers use
// different host names. A cluster on a single machine is assumed to be a test setup.
func checkHosts(e *examination, fleet []client.Chunkserver) {
	machines := make(map[string][]string) // host names, by kernel boot ID
	for _, c := range fleet {
		if hosts := machines[c.Boot]; c.Boot != "" && !slices.Contains(hosts, c.Host) {
			machines[c.Boot] = append(hosts, c.Host)
		}
	}
	for _, boot := range slices.Sorted(maps.Keys(machines)) {
		if hosts := machines[boot]; len(hosts) > 1 && len(machines) > 1 {
			e.add(Finding{
				Key: key("hosts", boot), Severity: Warning, What: fmt.Sprintf("%s are one machine but count as %d", strings.Join(hosts, ", "), len(hosts)),
				Why:     "Several replicas of a chunk may be placed on that machine.",
				Actions: steps(run("start all its drives with the same --host", e.serveHelp())),
			})
		}
	}
}

// split groups chunkserver IDs by failure domain.
func split(fleet []client.Chunkserver, domain func(client.Chunkserver) string) map[string][]uint64 {
	domains := make(map[string][]uint64)
	for _, c := range fleet {
		domains[domain(c)] = append(domains[domain(c)], c.ID)
	}
	return domains
}

// checkSpread checks that each copyset spans as many failure domains as possible. It
// reports nothing if any chunkserver's domain is unknown.
func checkSpread(e *examination, class string, copysets []client.Copyset, kind string, domains map[string][]uint64) {
	if _, unknown := domains[""]; unknown || len(domains) < 2 || len(copysets) == 0 {
		return
	}
	k := key("shared-"+kind, class)
	switch colocated := countColocated(copysets, domains); {
	case colocated > 0:
		cause := e.outage(func(c client.Chunkserver) bool { return c.Class == class && c.Copysets > 0 })
		for _, p := range e.Pools.Pools {
			if p.Class == class {
				cause = cmp.Or(cause, e.shown(key("colocated", p.Name)))
			}
		}
		e.add(Finding{
			Key: k, Severity: Warning, Title: "replicas needlessly share a " + kind,
			What:    fmt.Sprintf("%s of the data in class %s has replicas that needlessly share a %s", Percent(colocated, len(copysets)), cmp.Or(class, "default"), kind),
			Why:     fmt.Sprintf("If that %s fails, I/O may block.", kind),
			Actions: steps(watchMoves, e.addDrive(fmt.Sprintf("in the other %ss if some remain, because those are then out of space", kind))),
		}).absorbedBy(cause).quiet(e.whileCopying()).quietFor(maxResyncDelay)
	case len(domains) == 2 && slices.ContainsFunc(copysets, func(set client.Copyset) bool { return set.ReplicaCount() == 3 }):
		e.add(Finding{
			Key: k, Severity: Note, What: fmt.Sprintf("two of three replicas share a %s, because there are only two", kind),
			Why: fmt.Sprintf("No better placement exists, and I/O blocks if that %s fails.", kind), Actions: steps(e.addDrive(fmt.Sprintf("in a third %s, for replicas to move to", kind))),
		})
	}
}

// countColocated counts the copysets that span fewer failure domains than they could.
func countColocated(copysets []client.Copyset, domains map[string][]uint64) (colocated int) {
	domainOf := make(map[uint64]string)
	for domain, ids := range domains {
		for _, id := range ids {
			domainOf[id] = domain
		}
	}
	var used []string
	for _, set := range copysets {
		used = used[:0]
		members := 0
		for _, m := range set.Members {
			if m.State == client.MemberOut {
				continue
			}
			members++
			if domain, placed := domainOf[m.Chunkserver]; placed && !slices.Contains(used, domain) {
				used = append(used, domain)
			}
		}
		if len(used) < min(set.ReplicaCount(), members, len(domains)) {
			colocated++
		}
	}
	return colocated
}
