package doctor

import (
	"fmt"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/bytesize"
	"github.com/localsnap/localsnap/api/client"
)

// Progress describes a rebuild in words, so that all views of a cluster report it alike.
type Progress struct {
	What    string // such as "rebuilding 12 copysets"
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
	p := &Progress{What: verb + " " + english.Plural(r.Copysets, "copyset", ""), Detail: bytesize.About(r.Done)}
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

// checkRebuild reports the progress of resyncs. checkCopysets reports the risk.
func checkRebuild(e *Evidence, found *findings) {
	r := e.Fleet.Rebuild
	if r == nil {
		return
	}
	why, do := "These copysets have lost no replica, so the copying yields to client I/O.", []Action{wait("wait, and watch the progress: localsnap top")}
	if r.Missing {
		why = "The rebuild shares the disks with client I/O, so the remaining time depends on the load."
	}
	if limit := e.Fleet.RebuildLimits.Rebuild; r.Missing && limit > 0 {
		why += fmt.Sprintf(" It is limited to %v per chunkserver.", bytesize.Bandwidth(limit))
		do = append(do, hand("raise the limit: localsnap chunkserver limit --help").or())
	}
	found.add(Note, ProgressOf(r).String(), why, do...)
}

// checkConversion reports the chunkservers whose directories move to a newer format.
func checkConversion(e *Evidence, found *findings) {
	const why = "After an upgrade, chunkservers convert their directories to the new format while they serve."
	do := wait("wait, and watch the progress: localsnap chunkserver list")
	waiting := 0
	for _, c := range e.Fleet.Chunkservers {
		if c.Converting {
			found.add(Note, fmt.Sprintf("%s is converting its directory: %.0f%%", e.name(c), min(99, 100*c.Converted)), why, do)
		} else if c.Outdated {
			waiting++
		}
	}
	if waiting > 0 {
		found.add(Note, fmt.Sprint("chunkservers that wait to convert their directories: ", waiting), why, do)
	}
}
