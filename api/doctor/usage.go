package doctor

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/bytesize"
	"github.com/localsnap/localsnap/internal/paths"
	"github.com/localsnap/localsnap/internal/quote"
)

// This file words what uses the space of a class of drives, and the steps that free it. The text and the
// first steps must fit one message of the webhook.

// root is the user that owns the volumes of the administrators.
const root = "root"

// ScarceClasses returns the classes of drives whose findings need a [client.ClassUsage].
func ScarceClasses(pools []client.Pool, drives []client.Chunkserver) (classes []string) {
	for _, p := range pools {
		short := func(c client.Chunkserver) bool { return c.Class == p.Class && tight(c) }
		if (percentUsed(p) >= spaciousPercent || slices.ContainsFunc(drives, short)) && !slices.Contains(classes, p.Class) {
			classes = append(classes, p.Class)
		}
	}
	return classes
}

// usageOf returns the usage of a class, or false if the leader has not reported it.
func (e *Evidence) usageOf(class string) (client.ClassUsage, bool) {
	i := slices.IndexFunc(e.Pools.Usage, func(u client.ClassUsage) bool { return u.Class == class })
	if i < 0 {
		return client.ClassUsage{}, false
	}
	return e.Pools.Usage[i], true
}

// addConsumers continues a finding about the space of a class with the volumes that use it, if those are known.
func (e *Evidence) addConsumers(f *Finding, class string) {
	u, _ := e.usageOf(class)
	if len(u.Largest.Volumes) == 0 {
		return
	}
	period := timeSpan(time.Duration(u.Period) * time.Second)
	f.Table = consumerTable(f.What, u, period)
	if len(u.Grown.Volumes) > 0 {
		f.What += fmt.Sprintf(". Grown most in the last %s: %s", period, listShares(u.Grown, "+"))
	}
	f.What += fmt.Sprintf(". Largest: %s. Snapshots hold %s, %s %s, and unfinished copies %s",
		listShares(u.Largest, ""), bytesize.About(u.Snapshots.Bytes), client.RecycleBin, bytesize.About(u.Trash.Bytes), bytesize.About(u.Copies.Bytes))
}

// consumerTable has one row for each volume that is among the largest or has grown most, and then the totals.
func consumerTable(lead string, u client.ClassUsage, period string) *Table {
	t := &Table{Lead: lead, Columns: []string{"Used by", "Space", "Growth in " + period}}
	for _, v := range u.Largest.Volumes {
		t.add(shareName(v), bytesize.About(v.Bytes), "")
	}
	for _, v := range u.Grown.Volumes {
		growth := "+" + bytesize.About(v.Bytes)
		same := func(large client.VolumeUsage) bool { return large.File == v.File && large.Copy == v.Copy }
		if i := slices.IndexFunc(u.Largest.Volumes, same); i >= 0 {
			t.Rows[i][2] = growth
		} else {
			t.add(shareName(v), "", growth)
		}
	}
	t.add("all snapshots", bytesize.About(u.Snapshots.Bytes), "")
	t.add("the recycle bin", bytesize.About(u.Trash.Bytes), "")
	t.add("unfinished copies", bytesize.About(u.Copies.Bytes), "")
	if len(u.Grown.Volumes) == 0 {
		t.Columns = t.Columns[:2]
		for i, row := range t.Rows {
			t.Rows[i] = row[:2]
		}
	}
	return t
}

// timeSpan formats a duration in one unit.
func timeSpan(d time.Duration) string {
	switch {
	case d >= 2*time.Hour:
		return fmt.Sprintf("%.0f h", d.Hours())
	case d >= 2*time.Minute:
		return fmt.Sprintf("%.0f min", d.Minutes())
	}
	return fmt.Sprintf("%.0f s", max(1, d.Seconds()))
}

// listShares lists the volumes of a part. sign precedes each figure.
func listShares(part client.UsagePart, sign string) string {
	var shares []string
	for _, v := range part.Volumes {
		shares = append(shares, fmt.Sprintf("%s (%s%s)", shareName(v), sign, bytesize.About(v.Bytes)))
	}
	return strings.Join(shares, ", ")
}

// shareName names a volume in a list of those that use space.
func shareName(v client.VolumeUsage) string {
	name := quote.Word(abridge(v.File))
	switch {
	case v.File == "":
		return "a deleted volume"
	case v.Copy == client.CopyMove:
		return "the copy of " + name
	}
	return name
}

// A remedy is one way to free space.
type remedy struct {
	bytes uint64 // the most that it frees
	steps []Action
}

// A remedy is omitted if it frees less than minFreed bytes, or less than 1/minFreedShare of what the best one frees.
const (
	minFreed      = 1 << 20
	minFreedShare = 10
)

// makeSpace returns the steps for a lack of space on a class of drives. Those that free most come first. blocked
// means that writes already wait or fail.
func (e *examination) makeSpace(class string, blocked bool) (do []Action) {
	u, _ := e.usageOf(class)
	remedies := slices.Concat(cancelCopies(u.Copies), emptyTrash(u.Trash), deleteFiles(u, blocked), deleteSnapshots(u.Snapshots), e.moveAway(u))
	slices.SortStableFunc(remedies, func(a, b remedy) int { return cmp.Compare(b.bytes, a.bytes) })
	for _, r := range remedies {
		if r.bytes >= max(minFreed, remedies[0].bytes/minFreedShare) && len(r.steps) > 0 {
			r.steps[0].Or = len(do) > 0
			do = append(do, r.steps...)
		}
	}
	if len(do) == 0 {
		do = steps(free())
	}
	return append(do, e.addDrive("for replicas to move to").or())
}

// freeing returns a step that frees space with a command on a volume. format has one %s for the quoted operand.
func freeing(hint, format, operand, owner string) Action {
	command := fmt.Sprintf(format, operand)
	if owner != root {
		command += " --user " + quote.Argument(owner)
	}
	return Action{Do: Free, Hint: hint, Command: command}
}

// volumeName names a volume in a step. Its owner has chosen the path, which must not read as a directory of the
// machine, or as more of the step.
func volumeName(v client.VolumeUsage) string { return "volume " + quote.Argument(abridge(v.File)) }

// deleteFiles returns the remedies for the volume that has most data of its own, and for the one that has grown most.
// The second only counts with its growth, because its older data has not caused the shortage.
func deleteFiles(u client.ClassUsage, blocked bool) (remedies []remedy) {
	own := func(v client.VolumeUsage) uint64 { return v.Bytes - min(v.Bytes, v.InSnapshots) }
	var chosen []string
	for _, part := range []client.UsagePart{u.Largest, u.Grown} {
		candidates := slices.DeleteFunc(slices.Clone(part.Volumes), func(v client.VolumeUsage) bool {
			return v.Copy != "" || paths.Within(v.File, client.RecycleBin) // these have their own remedies
		})
		if len(candidates) == 0 {
			continue
		}
		v := slices.MaxFunc(candidates, func(a, b client.VolumeUsage) int { return cmp.Compare(own(a), own(b)) })
		if !slices.Contains(chosen, v.File) {
			chosen = append(chosen, v.File)
			remedies = append(remedies, remedy{own(v), fileSteps(v, blocked)})
		}
	}
	return remedies
}

// fileSteps returns the steps that delete files in a volume, and return their space to the pool.
func fileSteps(v client.VolumeUsage, blocked bool) (do []Action) {
	switch {
	case v.File == "":
		return steps(wait("wait until the space of a deleted volume is free", "localsnap pool list"))
	case v.User == root:
		do = trimSteps(v, blocked)
	default:
		// The owner chooses the machine and the directory of a reservation, and the content of the file system. So root
		// must neither mount the volume nor delete files in it.
		hint := fmt.Sprintf("ask user %s to delete files in %s, and to trim it", quote.Argument(v.User), volumeName(v))
		if blocked && v.Open {
			hint += "; it must be attached again first"
		}
		do = steps(hand(hint))
	}
	if v.HasSnapshots {
		do = append(do, snapshotSteps("list the snapshots that still hold those files", v)...)
	}
	return do
}

// trimSteps returns the steps that delete files in one of root's volumes. If writes are blocked, only a new
// attachment gets the space that the file system needs for that.
func trimSteps(v client.VolumeUsage, blocked bool) (do []Action) {
	name, dir := volumeName(v), "DIR"
	mounted := path.IsAbs(v.Purpose) // attach --mount records its directory there
	if mounted {
		dir = quote.Argument(v.Purpose)
	}
	attach := func(hint string) Action {
		a := freeing(hint, "localsnap attach %s", quote.Argument(v.File), root)
		a.Command += " --mount " + dir
		return a
	}
	switch {
	case !v.Open:
		do = steps(attach("to delete files in " + name + ", mount it"))
	case !blocked:
	case mounted:
		do = steps(
			freeing("stop the programs that write to "+name+", and drop its unwritten data", "localsnap detach --force %s", quote.Argument(v.File), root),
			attach("attach it with its usual options"))
	default:
		do = steps(hand("to delete files in " + name + ", drop its unwritten data: detach it by force and attach it again, or restart its pod or guest"))
	}
	do = append(do, Action{Do: Free, Hint: "delete files in " + name + ", and trim it; trimming frees nothing that a snapshot holds", Command: "sync -f " + dir + " && fstrim " + dir})
	if mounted {
		for i := range do {
			do[i].On = []string{quote.Word(v.Machine)}
		}
	}
	return do
}

func deleteSnapshots(part client.UsagePart) []remedy {
	if len(part.Volumes) == 0 {
		return nil
	}
	v := part.Volumes[0]
	return []remedy{{v.Bytes, snapshotSteps("list the snapshots that hold most, also those of schedules and backups", v)}}
}

// moveAway returns the remedy that moves the largest volume for which another class of drives has room.
func (e *examination) moveAway(u client.ClassUsage) []remedy {
	replicas := 0
	for _, p := range e.Pools.Pools {
		if p.Class == u.Class {
			replicas = max(replicas, p.Replicas)
		}
	}
	for _, v := range u.Largest.Volumes {
		for _, p := range e.Pools.Pools {
			suitable := p.Class != u.Class && p.Replicas >= replicas
			if v.Movable && suitable && hasRoom(p, v.Bytes) {
				hint := fmt.Sprintf("move the %s of %s to another pool", bytesize.About(v.Bytes), volumeName(v))
				command := fmt.Sprintf("localsnap volume move %s --pool %s", quote.Argument(v.File), quote.Argument(p.Name))
				return []remedy{{v.Bytes, steps(Action{Do: Free, Hint: hint, Command: command})}}
			}
		}
	}
	return nil
}

// hasRoom reports whether a pool can take some more bytes without a finding of its own.
func hasRoom(p client.Pool, bytes uint64) bool {
	if p.Health != client.PoolHealthy || p.Unmeasured || bytes > p.Free {
		return false
	}
	p.Used, p.Free = p.Used+bytes, p.Free-bytes
	return percentUsed(p) < fullPercent
}

// snapshotSteps returns the steps that list a volume's snapshots with their sizes, and delete one.
func snapshotSteps(hint string, v client.VolumeUsage) []Action {
	return steps(freeing(hint, "localsnap volume space %s", quote.Argument(v.File), v.User), freeing("delete them", "localsnap snapshot delete %s", quote.Argument(v.File+"@NAME"), v.User))
}

func emptyTrash(part client.UsagePart) []remedy {
	if len(part.Volumes) == 0 {
		return nil
	}
	v := part.Volumes[0]
	do := steps(freeing("free the "+bytesize.About(v.Bytes)+" of a deleted volume", "localsnap volume delete %s", quote.Argument(v.File), v.User))
	if part.Count > 1 {
		do = append(do, Action{Do: Free, Hint: "list the others", Command: "localsnap volume list /RecycleBin"})
	}
	return []remedy{{part.Bytes, do}}
}

func cancelCopies(part client.UsagePart) (remedies []remedy) {
	for _, v := range part.Volumes {
		remedies = append(remedies, remedy{v.Bytes, cancelCopy(v)})
	}
	return remedies
}

// cancelCopy returns the steps that free the space of an unfinished copy.
func cancelCopy(v client.VolumeUsage) (do []Action) {
	size := bytesize.About(v.Bytes)
	switch v.Copy {
	case client.CopyMove:
		do = append(do, freeing("free the "+size+" of an unfinished move", "localsnap volume move %s --cancel", quote.Argument(v.File), root))
	case client.CopyRestore:
		if v.Open {
			do = append(do,
				Action{Do: Free, Hint: "find the disk that restores or imports " + volumeName(v), Command: "localsnap reservation list"},
				freeing("cancel it", "localsnap reservation delete %s", quote.Argument("disk:UUID"), v.User))
		}
		do = append(do, freeing("free the "+size+" of an unfinished restore or import", "localsnap volume delete --now %s", quote.Argument(v.File), v.User))
	case client.CopyUpdate:
		hint := fmt.Sprintf("the update of %s holds %s until it completes, so check its job", volumeName(v), size)
		do = append(do, Action{Do: Free, Hint: hint, Command: "localsnap backup job list"})
	}
	return do
}
