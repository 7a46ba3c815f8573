package doctor

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/bytesize"
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/paths"
	"github.com/localsnap/localsnap/internal/quote"
)

// This file words what uses the space of a class of drives, and the steps that free it. The text and the
// first steps must fit one message of the webhook.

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

// consumers returns the sentences that continue a finding about the space of a class, or "".
func (e *Evidence) consumers(class string) string {
	u, _ := e.usageOf(class)
	if len(u.Largest.Volumes) == 0 {
		return ""
	}
	text := ""
	if len(u.Grown.Volumes) > 0 {
		text = fmt.Sprintf(". Grown most in the last %s: %s", timeSpan(time.Duration(u.Period)*time.Second), listShares(u.Grown, "+"))
	}
	return text + fmt.Sprintf(". Largest: %s. Snapshots hold %s, %s %s, and unfinished copies %s",
		listShares(u.Largest, ""), bytesize.About(u.Snapshots.Bytes), client.RecycleBin, bytesize.About(u.Trash.Bytes), bytesize.About(u.Copies.Bytes))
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
		name := quote.Word(abridge(v.File))
		switch {
		case v.File == "":
			name = "a deleted volume"
		case v.Copy == client.CopyMove:
			name = "the copy of " + name
		}
		shares = append(shares, fmt.Sprintf("%s (%s%s)", name, sign, bytesize.About(v.Bytes)))
	}
	return strings.Join(shares, ", ")
}

// A remedy is one way to free space.
type remedy struct {
	bytes uint64 // an estimate of the space at stake
	steps []Action
}

// makeSpace returns the steps for a lack of space on a class of drives, the most promising first. blocked
// means that writes already wait or fail.
func (e *examination) makeSpace(class string, blocked bool) (do []Action) {
	u, _ := e.usageOf(class)
	remedies := []remedy{cancelCopies(u.Copies), emptyTrash(u.Trash), deleteFiles(u, blocked), deleteSnapshots(u.Snapshots)}
	slices.SortStableFunc(remedies, func(a, b remedy) int { return cmp.Compare(b.bytes, a.bytes) })
	for _, r := range remedies {
		if len(r.steps) > 0 {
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
	if owner != "root" {
		command += " --user " + quote.Argument(owner)
	}
	return Action{Do: Free, Hint: hint, Command: command}
}

// deleteFiles returns the remedy for the volume that has grown most, or else the largest. If that volume
// is deleted or incomplete, the remedy touches no other one, because those are not to blame.
func deleteFiles(u client.ClassUsage, blocked bool) remedy {
	suspects := slices.Concat(u.Grown.Volumes, u.Largest.Volumes)
	if len(suspects) == 0 || suspects[0].Copy != "" || paths.Within(suspects[0].File, client.RecycleBin) {
		return remedy{}
	}
	v := suspects[0]
	if v.File == "" {
		return remedy{v.Bytes, steps(wait("wait until the space of a deleted volume is free", "localsnap pool list"))}
	}
	do := trimSteps(v, blocked)
	if v.HasSnapshots {
		do = append(do, snapshotSteps("list the snapshots that still hold those files", v)...)
	}
	return remedy{v.Bytes - min(v.Bytes, v.InSnapshots), do}
}

// trimSteps returns the steps that delete files in a volume, and return their space to the pool. If writes
// are blocked, only a new attachment gets the space that the file system needs for that.
func trimSteps(v client.VolumeUsage, blocked bool) (do []Action) {
	name, dir := quote.Word(abridge(v.File)), "DIR"
	mounted := path.IsAbs(v.Purpose) // attach --mount records its directory there
	if mounted {
		dir = quote.Argument(v.Purpose)
	}
	attach := func(hint string) Action {
		a := freeing(hint, "localsnap attach %s", quote.Argument(v.File), v.User)
		a.Command += " --mount " + dir
		return a
	}
	switch {
	case !v.Open:
		do = steps(attach("to delete files in " + name + ", mount it"))
	case !blocked:
	case mounted:
		do = steps(
			freeing("stop the programs that write to "+name+", and drop its unwritten data", "localsnap detach --force %s", quote.Argument(v.File), v.User),
			attach("attach it with its usual options"))
	default:
		do = steps(hand("detach " + name + " by force and attach it again, or stop and start its virtual machine or pod"))
	}
	do = append(do, Action{Do: Free, Hint: "delete files in " + name + ", and trim it; trimming frees nothing that a snapshot holds", Command: "sync -f " + dir + " && fstrim " + dir})
	if mounted {
		for i := range do {
			do[i].On = []string{quote.Word(v.Machine)}
		}
	}
	return do
}

func deleteSnapshots(part client.UsagePart) remedy {
	if len(part.Volumes) == 0 {
		return remedy{}
	}
	return remedy{part.Bytes, snapshotSteps("list the snapshots that hold most, also those of schedules and backups", part.Volumes[0])}
}

// snapshotSteps returns the steps that list a volume's snapshots with their sizes, and delete one.
func snapshotSteps(hint string, v client.VolumeUsage) []Action {
	return steps(freeing(hint, "localsnap volume space %s", quote.Argument(v.File), v.User), freeing("delete them", "localsnap snapshot delete %s", quote.Argument(v.File+"@NAME"), v.User))
}

func emptyTrash(part client.UsagePart) remedy {
	if len(part.Volumes) == 0 {
		return remedy{}
	}
	v := part.Volumes[0]
	do := steps(freeing("free the "+bytesize.About(v.Bytes)+" of a deleted volume", "localsnap volume delete %s", quote.Argument(v.File), v.User))
	if part.Count > 1 {
		do = append(do, Action{Do: Free, Hint: "list the others", Command: "localsnap volume list /RecycleBin"})
	}
	return remedy{part.Bytes, do}
}

func cancelCopies(part client.UsagePart) remedy {
	var do []Action
	for _, v := range part.Volumes {
		size := bytesize.About(v.Bytes)
		switch v.Copy {
		case client.CopyMove:
			do = append(do, freeing("free the "+size+" of an unfinished move", "localsnap volume move %s --cancel", quote.Argument(v.File), "root"))
		case client.CopyRestore:
			if v.Open {
				do = append(do,
					Action{Do: Free, Hint: "find the disk that restores or imports " + quote.Word(abridge(v.File)), Command: "localsnap reservation list"},
					freeing("cancel it", "localsnap reservation delete %s", quote.Argument("disk:UUID"), v.User))
			}
			do = append(do, freeing("free the "+size+" of an unfinished restore or import", "localsnap volume delete --now %s", quote.Argument(v.File), v.User))
		case client.CopyUpdate:
			hint := fmt.Sprintf("the update of %s holds %s until it completes, so check its job", quote.Word(abridge(v.File)), size)
			do = append(do, Action{Do: Free, Hint: hint, Command: "localsnap backup job list"})
		}
	}
	return remedy{part.Bytes, do}
}
