package doctor

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/bytesize"
	"github.com/localsnap/localsnap/internal/quote"
)

const noLoss = "No data is lost, but "

// hasLostData reports whether some data is unreadable, or an operator has ever accepted a loss.
func (e *Evidence) hasLostData() bool {
	isOriginal := func(r client.UnreadableRange) bool { return r.CopyOf == "" }
	return e.Fleet.LossAccepted || slices.ContainsFunc(e.Fleet.Unreadable, isOriginal)
}

// reassure returns a sentence that starts with the claim that no data is lost, or without it if it may be false.
func (e *Evidence) reassure(claim, rest string) string {
	if e.hasLostData() {
		return strings.ToUpper(rest[:1]) + rest[1:]
	}
	return claim + rest
}

// checkLostData reports, for each volume, the ranges that no in-sync replica can supply.
func checkLostData(e *examination) {
	const kind = "lost-data"
	byVolume := make(map[string][]client.UnreadableRange)
	for _, r := range e.Fleet.Unreadable {
		byVolume[r.File] = append(byVolume[r.File], r)
	}
	for _, volume := range slices.Sorted(maps.Keys(byVolume)) {
		reportLostData(e, key(kind, volume), volume, byVolume[volume])
	}
	silent := e.filter(func(c client.Chunkserver) bool { return !c.Connected && c.Copysets > 0 })
	for _, k := range slices.Sorted(maps.Keys(e.open)) {
		volume, isOurs := strings.CutPrefix(k, key(kind, ""))
		switch {
		case !isOurs, e.byKey[k] != nil:
		case len(silent) > 0, e.Fleet.MoreUnreadable: // its ranges may only be missing from the list
			e.unknown(k)
		default:
			e.sound(k, "volume "+volume+" has no unreadable data any more")
		}
	}
}

func reportLostData(e *examination, k, volume string, ranges []client.UnreadableRange) {
	var places []string
	retained := false
	for _, r := range ranges {
		places = append(places, fmt.Sprintf("%s at offset %d", bytesize.About(r.Length), r.Offset))
		retained = retained || r.Retained
	}
	do := e.start(e.away(func(c client.Chunkserver) bool { return c.Copysets > 0 })...) // they may have intact copies
	do = append(do, run("restore the volume from a backup, or overwrite the ranges", "localsnap backup restore --help"))
	if retained {
		accept := run("list the older blocks that a replica retains, and accept them", "localsnap copyset accept-loss --volume "+quote.Argument(volume)).or()
		accept.GivesUp = true
		do = append(do, accept)
	}
	title := "volume " + abridge(volume) + " has unreadable data"
	why := "These ranges are corrupt on all in-sync replicas, so reads of them fail in the volume or in its snapshots and clones."
	if source := ranges[0].CopyOf; source != "" {
		why = "The volume does not depend on its copy, and the move copies these ranges again before it switches."
		do = steps(run("if the move is not running, resume it", resumeCommand(e, source)))
	}
	e.add(Finding{
		Key: k, Severity: Problem, Title: title, What: title + ": " + firstFew(places), Why: why, Actions: do,
	}).waitFor(maxRepairPause, "volume "+volume+" is being repaired", "The drives are looking for intact copies of "+firstFew(places)+", so waiting is enough for now.")
}

// checkLastCopies reports the removals and drains that have stopped, because they would discard the last
// copy of some blocks.
func checkLastCopies(e *examination) {
	for _, c := range e.filter(func(c client.Chunkserver) bool { return c.Draining && len(c.LastCopies) > 0 }) {
		discard := run("to discard that copy", fmt.Sprintf("localsnap chunkserver drain %s --confirm", quote.Argument(fmt.Sprint(c.ID)))).or()
		if _, d, ok := e.driveOf(c.ID); ok {
			discard.Command = fmt.Sprintf("localsnap drive remove %s --confirm", quote.Argument(d.Name))
		}
		discard.GivesUp = true
		title := "the removal of " + e.label(c) + " has stopped"
		e.add(Finding{
			Key: keyOf("last-copies", c), Severity: Warning, Title: title, What: title + ": it may have the last copy of blocks of " + firstFew(c.LastCopies),
			Why: "Those blocks are unreadable on all in-sync replicas, so do not unplug it.", Actions: steps(hand("first resolve the unreadable data of those volumes"), discard),
		})
	}
}
