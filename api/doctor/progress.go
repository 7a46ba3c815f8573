package doctor

import (
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/bytesize"
)

// Progress describes a rebuild in words, so that all views of a cluster report it alike.
type Progress struct {
	What    string // "rebuilding replicas" or "rebalancing replicas"
	Percent int    // below 100, because the total is an estimate
	Detail  string // the bytes copied, the rate and the remaining time, as far as they are known
}

// ProgressOf describes r, or returns nil if r is nil.
func ProgressOf(r *client.Rebuild) *Progress {
	if r == nil {
		return nil
	}
	verb := "rebalancing"
	if r.Missing {
		verb = "rebuilding"
	}
	p := &Progress{What: verb + " replicas", Detail: bytesize.About(r.Done)}
	if r.Total > 0 {
		p.Percent = int(min(99, 100*float64(r.Done)/float64(r.Total)))
		p.Detail += " of " + bytesize.About(max(r.Total, r.Done))
	}
	p.Detail += " copied"
	if r.Rate > 0 {
		p.Detail += " at " + bytesize.About(r.Rate) + "/s"
	}
	if r.Remaining == 0 {
		p.Detail += ", remaining time unknown"
	} else {
		p.Detail += ", " + roughly(r.Remaining) + " left"
	}
	return p
}

func (p *Progress) String() string { return fmt.Sprintf("%s: %d%%, %s", p.What, p.Percent, p.Detail) }

// roughly formats an estimated duration.
func roughly(micros uint64) string {
	const minute = uint64(time.Minute / time.Microsecond)
	switch minutes := micros/minute + micros%minute*2/minute; {
	case micros < minute:
		return "under a minute"
	case minutes < 60:
		return fmt.Sprintf("about %d min", minutes)
	case minutes < 48*60:
		return fmt.Sprintf("about %d h %d min", minutes/60, minutes%60)
	default:
		return "about " + english.Plural(int((minutes+12*60)/(24*60)), "day", "")
	}
}

// copying is the reason why reduced redundancy is no message while replicas are being copied.
const copying = "replicas are being copied, and a rebuild that stalls has its own finding"

// whileCopying returns copying if a resync is running, or else "".
func (e *Evidence) whileCopying() string {
	if e.Fleet.Rebuild == nil {
		return ""
	}
	return copying
}

// checkRebuild reports the progress of resyncs. checkCopysets reports the risk.
func checkRebuild(e *examination) {
	const began = "a rebuild began"
	r := e.Fleet.Rebuild
	lacking := slices.ContainsFunc(e.Pools.Pools, func(p client.Pool) bool { return p.Waiting+p.Unavailable+p.Degraded > 0 })
	switch {
	case r != nil && r.Missing:
		f := Finding{
			Key: rebuildKey, Severity: Note, Title: began, What: ProgressOf(r).String(),
			Why: "The rebuild shares the drives with client I/O, so the remaining time depends on the load.", Actions: steps(watchProgress),
		}
		if limit := e.Fleet.RebuildLimits.Rebuild; limit > 0 {
			f.Why += fmt.Sprintf(" It is limited to %v per drive.", bytesize.Bandwidth(limit))
			f.Actions = append(f.Actions, run("raise the limit", "localsnap chunkserver limit --help").or())
		}
		e.add(f).logged()
	case lacking:
		e.unknown(rebuildKey)
	default:
		e.sound(rebuildKey, "the rebuild ended").immediately()
	}
	if r == nil {
		return
	}
	job := stall{key: key("stalled-rebuild", ""), name: "the rebuild", progress: e.copied(), severity: Problem, effect: "Some data is still missing a replica, so one more failure can block I/O."}
	if !r.Missing {
		job.name, job.severity, job.effect = "the rebalancing", Warning, "No data is at risk, but replicas do not reach their new drives."
		e.add(Finding{
			Key: key("rebalance", ""), Severity: Note, Title: "replicas are moving", What: ProgressOf(r).String(),
			Why: "No replica is missing, so the copying yields to client I/O.", Actions: steps(watchProgress),
		})
	}
	e.checkStall(job)
}

// checkChurn reports a rebalancing that copies data, but only moves the same replicas back and forth.
func checkChurn(e *examination) {
	const title = "the rebalancing makes no headway"
	k := key("churn", "")
	drives := e.filter(func(c client.Chunkserver) bool { return c.Churning > 0 })
	if len(drives) == 0 {
		e.sound(k, "replicas no longer move back and forth")
		return
	}

	e.add(Finding{
		Key: k, Severity: Warning, Title: title, What: title + ": the same replicas keep moving to and from " + e.names(drives),
		Why: "No data is at risk, but the copying slows other work. Replicas follow each drive's capacity, which changes when other programs " +
			"create and delete large files on its file system.",
		Actions: steps(hand("move the files of other programs off the drives' file systems"), listDrives),
	})
}

var watchProgress = wait("wait, and watch the progress", "localsnap top")

// checkConversion reports the chunkservers whose directories move to a newer format.
func checkConversion(e *examination) {
	const why = "After an upgrade, drives convert their directories to the new format while they serve."
	do := steps(wait("wait, and watch the progress", "localsnap chunkserver list"))
	waiting := 0
	for _, c := range e.Fleet.Chunkservers {
		if c.Converting {
			e.add(Finding{
				Key: keyOf("conversion", c), Severity: Note, Title: e.label(c) + " is converting its directory",
				What: fmt.Sprintf("%s is converting its directory: %.0f%%", e.name(c), min(99, 100*c.Converted)), Why: why, Actions: do,
			})
			e.checkStall(stall{
				key: keyOf("stalled-conversion", c), name: "the conversion of " + e.label(c), progress: fmt.Sprint(c.Converted), severity: Warning,
				effect: "The other drives wait to convert theirs.", steps: steps(e.at(c).logs("find why")),
			})
		} else if c.Outdated {
			waiting++
		}
	}
	if waiting > 0 {
		const title = "drives that wait to convert their directories"
		e.add(Finding{Key: key("conversion", ""), Severity: Note, Title: title, What: fmt.Sprint(title, ": ", waiting), Why: why, Actions: do})
	}
}
