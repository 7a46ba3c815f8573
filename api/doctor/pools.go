package doctor

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/bytesize"
	"github.com/localsnap/localsnap/internal/quote"
)

// HealthOf returns the health of a pool, from its counts of copysets. full is set if a drive that one of
// them needs is out of space.
func HealthOf(p client.Pool, full bool) client.PoolHealth {
	switch {
	case p.Copysets == 0 || p.Waiting+p.Unavailable > 0:
		return client.PoolUnavailable
	case full:
		return client.PoolFull
	case p.Degraded+p.Colocated > 0:
		return client.PoolDegraded
	}
	return client.PoolHealthy
}

// VolumeHealthOf returns the health of a volume. counts and full describe its range of copysets, as for
// [HealthOf]. survives is set if all of them would accept writes after the loss of any one machine.
func VolumeHealthOf(counts client.Pool, full, survives bool) client.VolumeHealth {
	switch health := HealthOf(counts, full); {
	case health == client.PoolUnavailable:
		return client.VolumeUnavailable
	case health == client.PoolFull:
		return client.VolumeFull
	case !survives:
		return client.VolumeAtRisk
	}
	return client.VolumeHealthy
}

// checkPools reports the pools that accept no writes. Nothing absorbs these findings.
func checkPools(e *examination) {
	for _, p := range e.Pools.Pools {
		k := poolKey(p)
		switch {
		case p.Copysets > 0 && p.Health == client.PoolUnavailable: // a new cluster has no copysets
			blocked := p.Waiting + p.Unavailable
			e.add(Finding{
				Key: k, Severity: Problem, Title: k + " is unavailable",
				What: fmt.Sprintf("%s is unavailable: %s of its data accepts no writes", k, Percent(blocked, p.Copysets)),
				Why:  "I/O on its volumes waits until enough replicas are back.", Actions: append(e.complete(e.blockedIn(p)), listDrives),
			})
		case p.Health == client.PoolFull:
			reportFull(e, p)
		default:
			e.sound(k, k+" accepts writes again")
		}
	}
}

// measuringTime is how long the message about a full pool waits for a new leader to measure the volumes.
const measuringTime = time.Minute

// reportFull reports a full pool. The volumes come before the drives, because a message may be cut off.
func reportFull(e *examination, p client.Pool) {
	k := poolKey(p)
	f := Finding{
		Key: k, Severity: Problem, Title: k + " is full", What: k + " is full",
		Why: e.reassure(noLoss, "writes that need space wait or fail. A virtual machine on NBD pauses: do not stop it, but free space and resume it."), Actions: e.makeSpace(p.Class, true),
	}
	if !p.Unmeasured {
		f.What += fmt.Sprintf(", with %s used", bytesize.About(p.Used))
	}
	e.addConsumers(&f, p.Class)
	var full []string
	for _, c := range e.filter(func(c client.Chunkserver) bool { return c.OutOfSpace() && c.Class == p.Class }) {
		full = append(full, e.brief(c))
	}
	if len(full) > 0 {
		drives := ". There is no space on " + firstFew(full)
		f.What += drives
		if f.Table != nil {
			f.Table.Lead += drives
		}
	}
	added := e.add(f)
	if p.Unmeasured {
		added.quietFor(measuringTime)
	}
}

// blockedIn returns the copysets of a pool that accept no writes.
func (e *examination) blockedIn(p client.Pool) (g group) {
	for _, set := range e.Pool.Copysets {
		if set.Pool == p.Name && e.blocked(set) {
			g.add(set)
		}
	}
	return g
}

// unavailablePool returns the key of the finding that a pool of g is unavailable, or "".
func (e *examination) unavailablePool(g group) string {
	for _, p := range e.Pools.Pools {
		if g.pools[p.Name] > 0 && p.Health == client.PoolUnavailable {
			return e.shown(poolKey(p))
		}
	}
	return ""
}

// checkRedundancy reports why a pool is degraded, unless another finding does.
func checkRedundancy(e *examination) {
	for _, p := range e.Pools.Pools {
		outage := e.outage(func(c client.Chunkserver) bool { return c.Class == p.Class && c.Copysets > 0 })
		if p.Degraded > 0 {
			cause := outage
			for _, k := range []string{poolKey(p), lackingKey, resyncKey, singleKey} {
				cause = cmp.Or(cause, e.shown(k))
			}
			e.add(Finding{
				Key: key("degraded-pool", p.Name), Severity: Warning, Title: poolKey(p) + " is degraded",
				What: fmt.Sprintf("%s is degraded: %s of its data has fewer than %s in sync",
					poolKey(p), Percent(p.Degraded, p.Copysets), english.Plural(p.Replicas, "replica", "")),
				Why: "Its volumes tolerate fewer failures until all replicas are in sync.", Actions: steps(watchResync),
			}).absorbedBy(cause).quietFor(stallLimit)
		}
		if p.Replicas == 1 && p.Promised > 0 {
			e.add(Finding{
				Key: key("one-replica", p.Name), Severity: Note, What: poolKey(p) + " has one replica, so its volumes are listed as at-risk",
				Why: "If a drive fails, they are unavailable or lost.", Actions: steps(run("if they matter", fmt.Sprintf("localsnap pool set %s --replicas 3", quote.Argument(p.Name)))),
			})
		}
		checkColocated(e, p, outage)
	}
}

// checkColocated reports a pool whose replicas span fewer machines than its class has.
func checkColocated(e *examination, p client.Pool, outage string) {
	k := key("colocated", p.Name)
	switch {
	case p.Colocated == 0 && p.Health == client.PoolHealthy:
		e.sound(k, "the replicas of "+poolKey(p)+" are spread across its machines again")
		return
	case p.Colocated == 0: // only the replicas that are not out count
		e.unknown(k)
		return
	}
	f := Finding{
		Key: k, Severity: Warning, Title: poolKey(p) + " would not survive the loss of a machine",
		What: fmt.Sprintf("%s of the data in %s has replicas that share a machine", Percent(p.Colocated, p.Copysets), poolKey(p)),
		Why:  e.reassure(noLoss, "I/O on the pool may block if that machine fails."), Actions: steps(watchMoves),
	}
	short := e.filter(func(c client.Chunkserver) bool { return c.Class == p.Class && tight(c) })
	if len(short) == 0 {
		e.add(f).absorbedBy(outage).quiet(e.whileCopying()).quietFor(maxResyncDelay)
		return
	}
	f.What += ", for lack of space on " + e.names(short)
	f.Actions = steps(free(), e.addDrive("on the same machine").or())
	e.add(f).absorbedBy(outage)
}

var watchMoves = wait("wait for the replicas to move", "localsnap top")

// checkPoolSettings reports pools and classes that need an operator's decision.
func checkPoolSettings(e *examination) {
	disks := make(map[string]int) // by class
	for _, c := range e.Fleet.Chunkservers {
		disks[c.Class]++
	}
	for _, p := range e.Pools.Pools {
		class := cmp.Or(p.Class, "default")
		switch {
		case p.Unconfirmed:
			e.add(Finding{
				Key: key("pool-settings", p.Name), Severity: Warning, What: poolKey(p) + " has replicas that its restored settings would remove",
				Why:     fmt.Sprintf("The backup specifies %s on class %s, which may have been changed since, so the pool is not rebalanced until you decide.", english.Plural(p.Replicas, "replica", ""), class),
				Actions: steps(run("set the right --class and --replicas, or apply these", fmt.Sprintf("localsnap pool set %s --confirm", quote.Argument(p.Name)))),
			})
		case disks[p.Class] < p.Replicas && len(e.Fleet.Chunkservers) >= e.maxReplicas(): // else see checkChunkservers
			e.add(Finding{
				Key: key("pool-settings", p.Name), Severity: Problem, Title: poolKey(p) + " has too few drives",
				What: fmt.Sprintf("%s needs %s, but class %s has %s", poolKey(p), english.Plural(p.Replicas, "replica", ""), class, english.Plural(disks[p.Class], "drive", "")),
				Why:  "Each replica needs its own drive of that class.", Actions: steps(e.addDrive("with --class "+quote.Argument(class)), changePool.or()),
			})
		}
	}
	if len(e.Pools.Unknown) > 0 {
		e.add(Finding{
			Key: key("unknown-copysets", ""), Severity: Warning, What: "the drives have replicas that are unknown to the restored metadata",
			Why:     "They were created after the backup, so their volumes cannot be opened, but they still use space.",
			Actions: steps(hand("restore a newer metadata backup if there is one"), discard),
		})
	}
}

var (
	changePool = run("change the pool", "localsnap pool set --help")
	discard    = Action{Do: Mend, Or: true, Hint: "delete them", Command: "localsnap copyset discard --confirm", GivesUp: true}
)

// checkProvisioning reports each class of chunkservers that is overprovisioned.
func checkProvisioning(e *examination) {
	classes := []string{""}
	for _, p := range e.Pools.Pools {
		classes = append(classes, p.Class)
	}
	for _, class := range slices.Compact(slices.Sorted(slices.Values(classes))) {
		if text, over := Overprovisioned(e.Fleet, e.Pools.Pools, class); over {
			e.add(Finding{
				Key: key("provisioning", class), Severity: Note, Title: "volumes are overprovisioned", What: text,
				Why: "Volumes are thin-provisioned, so writes fail when the drives are full.", Actions: steps(e.addDrive("before they fill up")),
			})
		}
	}
}

// Overprovisioned reports whether the provisioned size of the volumes on one class of chunkservers
// exceeds its capacity, and if so describes it. Thin provisioning allows this, but users should know.
func Overprovisioned(r client.ChunkserversReply, pools []client.Pool, class string) (text string, over bool) {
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
			return fmt.Sprintf("%s is provisioned%s, but the drives hold only %s with %s", bytesize.About(p.Promised), where, bytesize.About(usable), english.Plural(p.Replicas, "replica", "")), true
		}
		names, needed = append(names, p.Name), needed+p.Promised*uint64(p.Replicas)
	}
	if raw, known := capacity(fleet, 1); known && needed > raw && len(names) > 1 {
		return fmt.Sprintf("%s is provisioned in the pools %s, counting all replicas, but their shared drives hold only %s",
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
