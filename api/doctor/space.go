package doctor

import (
	"cmp"
	"fmt"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/bytesize"
)

const (
	// lowSpace is the free fraction of a disk below which a warning is given.
	lowSpace = 0.10
	// enoughSpace is the fraction from which that warning is resolved.
	enoughSpace = 0.15
	// tightSpace is the fraction below which space explains why a drive receives no replicas.
	tightSpace = 0.25
	// A pool is reported from fullPercent until it is below spaciousPercent.
	fullPercent     = 80
	spaciousPercent = 75
	// littleData is the free space that a chunkserver reserves, in bytes. If a full chunkserver
	// stores less than this, its disk is too small or is filled by other data.
	littleData = 1 << 30
)

func percentUsed(p client.Pool) float64 {
	return 100 * float64(p.Used) / float64(max(1, p.Used+p.Free))
}

// checkPoolSpace reports the pools that are filling up.
func checkPoolSpace(e *examination) {
	for _, p := range e.Pools.Pools {
		k := poolSpaceKey(p)
		percent := percentUsed(p)
		switch {
		case p.Unmeasured, p.Health == client.PoolUnavailable:
			e.unknown(k)
		case percent >= fullPercent, percent >= spaciousPercent && e.isOpen(k):
			f := Finding{
				Key: k, Severity: Warning, Title: fmt.Sprintf("%s is over %d%% full", poolKey(p), fullPercent),
				What: fmt.Sprintf("%s is %.0f%% full, with %s used and %s free", poolKey(p), percent, bytesize.About(p.Used), bytesize.About(p.Free)),
				Why:  "No data is at risk, but writes wait or fail once it is full.", Actions: e.makeSpace(p.Class, false),
			}
			e.addConsumers(&f, p.Class)
			e.add(f).absorbedBy(e.shown(poolKey(p)))
		default:
			e.sound(k, fmt.Sprintf("%s is below %d%% again", poolKey(p), spaciousPercent))
		}
	}
}

// checkSpace reports the drives that are full or nearly so, unless the finding about a pool does.
func checkSpace(e *examination) {
	e.judgeConnected("space", func(k string, c client.Chunkserver) {
		f := Finding{
			Key: k, Severity: Problem, Title: e.label(c) + " is full", What: e.name(c) + " is full",
			Why: "Writes skip the replicas on a full drive, and wait or fail once too few replicas have space.",
		}
		if tight(c) || float64(c.FreeFiles) < lowSpace*float64(c.Files) {
			f.Actions = e.makeSpace(c.Class, false)
		}
		inodes := e.at(c).run("find what uses the inodes of its file system", "df -i").or()
		cause := ""
		switch {
		case c.Full && c.Files > 0 && c.FreeFiles == 0:
			f.What, f.Actions = f.What+": its file system has no inodes left", append(f.Actions, inodes)
		case c.Full && c.Used < littleData:
			f.What += ", although it stores only " + bytesize.About(c.Used)
			f.Actions = steps(e.at(c).run("check what else fills its drive, and that the drive holds at least 1.2 GiB", "df -h"))
		case c.OutOfSpace():
			e.addConsumers(&f, c.Class)
			cause = e.poolFinding(c, func(p client.Pool) bool { return p.Health == client.PoolFull }, poolKey)
		case c.Crowded > 0:
			f.Title, f.What = e.label(c)+" has too little space to resync", fmt.Sprintf("%s has too little space to resync %s", e.name(c), english.Plural(c.Crowded, "replica", ""))
			f.Why = "Their volumes stay degraded until the missing data fits."
		case float64(c.Free) < lowSpace*float64(c.Used+c.Free):
			f.Severity, f.Title, f.What = Warning, e.label(c)+" is nearly full", fmt.Sprintf("%s has only %s free", e.name(c), bytesize.About(c.Free))
			e.addConsumers(&f, c.Class)
			cause = e.poolFinding(c, func(client.Pool) bool { return true }, poolSpaceKey)
		case float64(c.FreeFiles) < lowSpace*float64(c.Files):
			f.Severity, f.Title, f.What = Warning, e.label(c)+" has few free inodes", fmt.Sprintf("%s has only %s", e.name(c), english.Plural(int(c.FreeFiles), "free inode", ""))
			f.Actions = append(f.Actions, inodes)
		case float64(c.Free) < enoughSpace*float64(c.Used+c.Free) && e.open[k].Severity == string(Warning):
			e.unknown(k)
			return
		default:
			e.sound(k, e.label(c)+" has space again")
			return
		}
		e.add(f).absorbedBy(cause)
	})
}

// poolFinding returns the first key with a finding among the pools of c's class that satisfy which, or "".
func (e *examination) poolFinding(c client.Chunkserver, which func(client.Pool) bool, keyOf func(client.Pool) string) (cause string) {
	for _, p := range e.Pools.Pools {
		if p.Class == c.Class && which(p) {
			cause = cmp.Or(cause, e.shown(keyOf(p)))
		}
	}
	return cause
}

// tight reports whether a chunkserver is short of space.
func tight(c client.Chunkserver) bool {
	return c.Connected && (c.OutOfSpace() || c.Crowded > 0 || float64(c.Free) < tightSpace*float64(c.Used+c.Free))
}

func checkTrash(e *examination) {
	if e.Trash > 0 {
		e.add(Finding{
			Key: key("trash", ""), Severity: Note, Title: "/RecycleBin has deleted volumes", What: fmt.Sprintf("deleted volumes in /RecycleBin: %d", e.Trash),
			Why: "They use space until their retention period ends or you delete them there.", Actions: steps(run("", "localsnap volume list /RecycleBin")),
		})
	}
}
