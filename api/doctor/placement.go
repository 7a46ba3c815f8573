package doctor

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/quote"
)

// checkPlacement checks that replicas are spread across the machines and zones of their class.
func checkPlacement(e *Evidence, found *findings) {
	fleet := make([]client.Chunkserver, 0, len(e.Fleet.Chunkservers)) // chunkservers that placement considers
	classes := make(map[uint64]string)
	for _, c := range e.Fleet.Chunkservers {
		classes[c.ID] = c.Class
		if !c.Draining && (c.Connected || c.Copysets > 0) {
			fleet = append(fleet, c)
		}
	}
	if i := slices.IndexFunc(fleet, func(c client.Chunkserver) bool { return c.Zone == "" }); i >= 0 && len(split(fleet, zoneOf)) > 1 {
		found.add(Warning, e.name(fleet[i])+" has no zone, but others do", "Replicas are not moved between machines or zones until every chunkserver has a zone.",
			hand("start it with --zone: localsnap chunkserver serve --help"))
		return
	}
	named := slices.ContainsFunc(fleet, func(c client.Chunkserver) bool { return !strings.Contains(c.Address, c.Host) })
	if len(split(fleet, hostOf)) == 1 && named { // not worth a note if the addresses show a single machine
		found.add(Note, "all chunkservers have the same --host", "Replicas are not spread across machines.",
			hand("if they run on different machines, give each machine its own --host: localsnap chunkserver list"))
	}
	checkHosts(fleet, found)
	for _, class := range slices.Compact(slices.Sorted(maps.Values(classes))) {
		disks := slices.DeleteFunc(slices.Clone(fleet), func(c client.Chunkserver) bool { return c.Class != class })
		copysets := slices.DeleteFunc(slices.Clone(e.Pool.Copysets), func(set client.Copyset) bool {
			return slices.ContainsFunc(set.Members, func(m client.CopysetMember) bool { return classes[m.Chunkserver] != class })
		})
		checkSpread(copysets, "machine", split(disks, hostOf), found)
		checkSpread(copysets, "zone", split(disks, zoneOf), found)
	}
}

// checkNarrowClasses reports the pools whose class spans too few machines or zones.
func checkNarrowClasses(e *Evidence, found *findings) {
	staying := slices.DeleteFunc(slices.Clone(e.Fleet.Chunkservers), func(c client.Chunkserver) bool { return c.Draining })
	for _, p := range e.Pools.Pools {
		disks := slices.DeleteFunc(slices.Clone(staying), func(c client.Chunkserver) bool { return c.Class != p.Class })
		machines, class := split(disks, hostOf), cmp.Or(p.Class, "default")
		if _, unknown := machines[""]; unknown || len(disks) < p.Replicas { // see checkPoolSettings
			continue
		}
		more := add(fmt.Sprintf("start chunkservers with --class %s on more machines", class))
		switch {
		case p.Unconfirmed:
		case p.Narrowed:
			found.add(Warning, fmt.Sprintf("pool %s has replicas outside class %s, which spans fewer machines or zones", p.Name, class),
				"They stay where they are, because one failure would otherwise take more replicas.",
				more, hand("choose another class: localsnap pool set --help").or(), hand(fmt.Sprintf("accept that: localsnap pool set %s --class %s --confirm", quote.Argument(p.Name), quote.Argument(class))).or())
		case len(machines) == 1 && p.Moving == 0 && p.Replicas > 1 && len(split(staying, hostOf)) > 1:
			found.add(Warning, fmt.Sprintf("pool %s has all its replicas on one machine, because class %s has no other", p.Name, class),
				"If that machine fails, its volumes are unavailable or lost.", more)
		}
	}
}

func hostOf(c client.Chunkserver) string { return c.Host }

func zoneOf(c client.Chunkserver) string { return c.Zone }

// checkHosts reports machines that count as several because their chunkservers use
// different host names. A cluster on a single machine is assumed to be a test setup.
func checkHosts(fleet []client.Chunkserver, found *findings) {
	machines := make(map[string][]string) // host names, by kernel boot ID
	for _, c := range fleet {
		if hosts := machines[c.Boot]; c.Boot != "" && !slices.Contains(hosts, c.Host) {
			machines[c.Boot] = append(hosts, c.Host)
		}
	}
	for _, boot := range slices.Sorted(maps.Keys(machines)) {
		if hosts := machines[boot]; len(hosts) > 1 && len(machines) > 1 {
			found.add(Warning, fmt.Sprintf("%s are one machine but count as %d", strings.Join(hosts, ", "), len(hosts)),
				"Several replicas of a chunk may be placed on that machine.", hand("start its chunkservers with the same --host: localsnap chunkserver serve --help"))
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
func checkSpread(copysets []client.Copyset, kind string, domains map[string][]uint64, found *findings) {
	if _, unknown := domains[""]; unknown || len(domains) < 2 || len(copysets) == 0 {
		return
	}
	colocated := 0
	for _, set := range copysets {
		members := slices.DeleteFunc(slices.Clone(set.Members), func(m client.CopysetMember) bool { return m.State == client.MemberOut })
		used := 0
		for _, ids := range domains {
			if slices.ContainsFunc(members, func(m client.CopysetMember) bool { return slices.Contains(ids, m.Chunkserver) }) {
				used++
			}
		}
		if used < min(set.ReplicaCount(), len(members), len(domains)) {
			colocated++
		}
	}
	switch {
	case colocated > 0:
		found.add(Warning, fmt.Sprintf("%d of %d copysets %s replicas that needlessly share a %s", colocated, len(copysets), english.PluralWord(colocated, "has", "have"), kind),
			fmt.Sprintf("If that %s fails, I/O may block.", kind),
			wait("wait for the replicas to move: localsnap copyset list --wait"), add(fmt.Sprintf("if some remain, the other %ss are out of space: start chunkservers there", kind)))
	case len(domains) == 2 && slices.ContainsFunc(copysets, func(set client.Copyset) bool { return set.ReplicaCount() == 3 }):
		found.add(Note, fmt.Sprintf("two of three replicas share a %s, because there are only two", kind), fmt.Sprintf("No better placement exists. If that %s fails, I/O blocks.", kind),
			add(fmt.Sprintf("start a chunkserver in a third %s; replicas move to it automatically", kind)))
	}
}
