package doctor

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/bytesize"
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/quote"
)

// checkPools names the pools that the faults of chunkservers and copysets affect. With one pool,
// that is all volumes, and goes without saying.
func checkPools(e *Evidence, found *findings) {
	if len(e.Pools.Pools) < 2 {
		return
	}
	do := wait("resolve any findings about its chunkservers, and wait for its resyncs: localsnap top")
	for _, p := range e.Pools.Pools {
		switch p.Health {
		case client.PoolUnavailable:
			blocked := p.Waiting + p.Unavailable
			found.add(Problem, fmt.Sprintf("pool %s is unavailable: %d of its %d copysets %s no writes", p.Name, blocked, p.Copysets, english.PluralWord(blocked, "accepts", "accept")),
				"I/O on its volumes waits. Pools on other chunkservers are not affected.", do)
		case client.PoolFull:
			what := fmt.Sprintf("pool %s is full", p.Name)
			if !p.Unmeasured {
				what += fmt.Sprintf(", with %s used", bytesize.About(p.Used))
			}
			found.add(Problem, what, "Writes to its volumes can fail. Pools on other chunkservers are not affected.", do)
		case client.PoolDegraded:
			found.add(Warning, fmt.Sprintf("pool %s is degraded: %d of its %d copysets %s fewer than %s in sync",
				p.Name, p.Degraded, p.Copysets, english.PluralWord(p.Degraded, "has", "have"), english.Plural(p.Replicas, "replica", "")),
				"Its volumes tolerate fewer failures until all replicas are in sync.", do)
		}
	}
}

// checkPoolSettings reports pools and classes that need an operator's decision.
func checkPoolSettings(e *Evidence, found *findings) {
	disks := make(map[string]int) // by class
	for _, c := range e.Fleet.Chunkservers {
		disks[c.Class]++
	}
	for _, p := range e.Pools.Pools {
		class := cmp.Or(p.Class, "default")
		switch {
		case p.Unconfirmed:
			found.add(Warning, fmt.Sprintf("pool %s has replicas that its restored settings would remove", p.Name),
				fmt.Sprintf("The backup specifies %s on class %s, which may have been changed since. The pool is not rebalanced until you decide.", english.Plural(p.Replicas, "replica", ""), class),
				hand(fmt.Sprintf("set the right --class and --replicas, or apply these: localsnap pool set %s --confirm", quote.Argument(p.Name))))
		case disks[p.Class] < p.Replicas && len(e.Fleet.Chunkservers) >= e.maxReplicas(): // else see checkChunkservers
			found.add(Problem, fmt.Sprintf("pool %s needs %s, but class %s has %s", p.Name, english.Plural(p.Replicas, "replica", ""), class, english.Plural(disks[p.Class], "chunkserver", "")),
				"Each replica needs its own chunkserver of that class.",
				add(fmt.Sprintf("start more with --class %s, or change the pool: localsnap pool set --help", class)))
		}
	}
	if len(e.Pools.Unknown) > 0 {
		var ranges []string
		for _, r := range e.Pools.Unknown {
			ranges = append(ranges, r.String())
		}
		found.add(Warning, fmt.Sprintf("copysets %s are unknown to the restored metadata", strings.Join(ranges, ", ")),
			"They were created after the backup. Their volumes cannot be opened, and their replicas use space.",
			hand("restore a newer metadata backup if there is one, or else delete them: localsnap copyset discard --confirm"))
	}
}

// checkProvisioning reports each class of chunkservers that is overprovisioned.
func checkProvisioning(e *Evidence, found *findings) {
	classes := []string{""}
	for _, p := range e.Pools.Pools {
		classes = append(classes, p.Class)
	}
	for _, class := range slices.Compact(slices.Sorted(slices.Values(classes))) {
		if text, over := Overprovisioned(e.Fleet, e.Pools.Pools, class); over {
			found.add(Note, text, "Volumes are thin-provisioned. Writes fail when the disks are full.", add("add a chunkserver before they fill up: localsnap chunkserver list"))
		}
	}
}

// Overpromised is [Overprovisioned] for a cluster that has only the default pool, with three replicas.
func Overpromised(r client.ChunkserversReply) (text string, over bool) {
	return Overprovisioned(r, nil, "")
}

// Overprovisioned reports whether the provisioned size of the volumes on one class of chunkservers
// exceeds its capacity, and if so describes it. Thin provisioning allows this, but users should know.
// pools is empty if the leader predates them.
func Overprovisioned(r client.ChunkserversReply, pools []client.Pool, class string) (text string, over bool) {
	if len(pools) == 0 {
		pools = []client.Pool{{Replicas: 3, Promised: r.Promised}}
	}
	fleet := slices.DeleteFunc(slices.Clone(r.Chunkservers), func(c client.Chunkserver) bool { return c.Class != class })
	var names []string
	var needed uint64 // for all replicas
	for _, p := range pools {
		if p.Class != class || p.Promised == 0 {
			continue
		}
		if usable, known := capacity(fleet, p.Replicas); known && p.Promised > usable {
			where := ""
			if len(pools) > 1 {
				where = " in pool " + p.Name
			}
			return fmt.Sprintf("%s is provisioned%s, but the disks hold only %s with %s", bytesize.About(p.Promised), where, bytesize.About(usable), english.Plural(p.Replicas, "replica", "")), true
		}
		names, needed = append(names, p.Name), needed+p.Promised*uint64(p.Replicas)
	}
	if raw, known := capacity(fleet, 1); known && needed > raw && len(names) > 1 {
		return fmt.Sprintf("%s is provisioned in the pools %s, counting all replicas, but their shared disks hold only %s",
			bytesize.About(needed), strings.Join(names, ", "), bytesize.About(raw)), true
	}
	return "", false
}

// capacity returns how many bytes, used and free, fleet can store with n replicas that span as many
// machines as possible. known is false if a drive's size is unknown or there are fewer than n. A drive
// shared by several chunkservers is counted once for each.
func capacity(fleet []client.Chunkserver, n int) (bytes uint64, known bool) {
	var drives []uint64
	machines := make(map[string]uint64)
	for _, c := range fleet {
		switch {
		case c.Connected && c.Used+c.Free == 0, !c.Connected && c.Copysets > 0:
			return 0, false
		case c.Connected && !c.Draining:
			drives = append(drives, c.Used+c.Free)
			machines[c.Host] += c.Used + c.Free
		}
	}
	if len(drives) < n {
		return 0, false
	}
	onMachines := fit(slices.Collect(maps.Values(machines)), min(n, len(machines)))
	return min(fit(drives, n), onMachines), true
}

// fit returns how many bytes fit n times into containers of the given sizes, each time into another
// one. If a few containers are much larger than the rest, the smaller ones set the limit.
func fit(sizes []uint64, n int) uint64 {
	var total uint64
	for _, size := range sizes {
		total += size
	}
	slices.Sort(sizes)
	bytes := total
	for large := range n {
		bytes = min(bytes, total/uint64(n-large))
		total -= sizes[len(sizes)-1-large]
	}
	return bytes
}
