package doctor

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/bytesize"
)

// The findings in this file blame no drive. If two drives have lost the same write, the third one differs.

// checkComparisons reports, for each volume, the ranges in which in-sync replicas differ.
func checkComparisons(e *examination) {
	const kind = "comparisons"
	byVolume := make(map[string][]client.DifferingRange)
	for _, r := range e.Fleet.Differing {
		byVolume[r.File] = append(byVolume[r.File], r)
	}
	for _, volume := range slices.Sorted(maps.Keys(byVolume)) {
		reportDifference(e, key(kind, volume), volume, byVolume[volume])
	}

	silent := e.filter(func(c client.Chunkserver) bool { return !c.Connected && c.Copysets > 0 })
	incomplete := len(silent) > 0 || e.Fleet.MoreDiffering
	for _, k := range slices.Sorted(maps.Keys(e.open)) {
		if incomplete && strings.HasPrefix(k, key(kind, "")) && e.byKey[k] == nil {
			e.unknown(k)
		}
	}
}

func reportDifference(e *examination, k, volume string, ranges []client.DifferingRange) {
	var places []string
	outvoted := true
	for _, r := range ranges {
		places = append(places, fmt.Sprintf("%s at offset %d", bytesize.About(r.Length), r.Offset))
		outvoted = outvoted && r.Outvoted
	}
	where := " within " + firstFew(places)
	if e.Fleet.MoreDiffering {
		where += ", and possibly elsewhere"
	}

	f := Finding{
		Key: k, Severity: Problem, Title: "replicas of volume " + abridge(volume) + " differ",
		Why: "Reads may return either version. The cluster repairs that only if two other in-sync replicas agree and can read the data.",
		Actions: append(e.start(e.away(func(c client.Chunkserver) bool { return c.Copysets > 0 })...),
			run("if this finding stays, restore the volume from a backup, or overwrite the ranges", "localsnap backup restore --help")),
	}
	if outvoted {
		f.Severity, f.Title = Warning, "replicas of volume "+abridge(volume)+" have differed"
		f.Why = "Two replicas agree, and a resync gives the third their version. That can be the older one, and reads may have returned either."
		f.Actions = steps(hand("check the file system or the data in that volume"))
	}
	f.What = f.Title + where
	e.add(f).immediately()
}
