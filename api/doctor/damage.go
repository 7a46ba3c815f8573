package doctor

import (
	"cmp"
	"fmt"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
)

const (
	// lostWritesMemory is how long lost writes stay reported after the leader that saw them.
	lostWritesMemory = 7 * 24 * time.Hour
	// Corrupt blocks count as being repaired for maxRepair, unless their number is the same for maxRepairPause.
	maxRepair      = 10 * time.Minute
	maxRepairPause = 30 * time.Second
)

// checkLostWrites reports the drives and journal devices that have lost writes which they had acknowledged.
func checkLostWrites(e *examination) {
	for _, c := range e.Fleet.Chunkservers {
		k, journalKey := keyOf("lost-writes", c), keyOf("lost-journal-writes", c)
		drive := c.ForgetfulDrive || e.remembersLostWrites(k)
		journal := c.ForgetfulJournal || e.remembersLostWrites(journalKey)
		if c.Forgetful && !drive && !journal { // the latest writes are where the journal is
			drive, journal = c.JournalDevice == "", c.JournalDevice != ""
		}

		if journal {
			reportForgetfulJournal(e, journalKey, c)
		}
		if drive {
			e.add(Finding{
				Key: k, Severity: Problem, Title: e.label(c) + " has lost acknowledged writes", What: e.name(c) + " has lost acknowledged writes",
				Why:     "Its drive does not honor fsync or has corrupted its journal, or its directory was restored from an old copy; a power failure of all replicas can then lose data.",
				Actions: e.suspect(c, e.at(c).hand("check that its write cache survives power loss")),
			}).immediately()
		}
	}
}

func (e *examination) remembersLostWrites(key string) bool {
	event, open := e.open[key]
	return open && micros(event.Age) < lostWritesMemory
}

func reportForgetfulJournal(e *examination, k string, c client.Chunkserver) {
	const fault = " has lost acknowledged writes"
	f := Finding{
		Key: k, Severity: Problem, Title: "the journal device of " + e.label(c) + fault,
		Why:     "That device does not honor fsync or has corrupted the journal, or it was restored from an old copy; a power failure of all replicas can then lose data.",
		Actions: steps(e.at(c).hand("check that the journal device's write cache survives power loss")),
	}
	f.What = f.Title
	if n, d, _ := e.driveOf(c.ID); d.Journal != nil {
		g := journalGroup{DriveJournal: *d.Journal, node: n, drives: []client.Drive{d}}
		f.What = g.name() + fault + " of " + e.label(c)
		f.Actions = append(f.Actions, g.smart(), g.command("", "--remove").in(Replaced))
	} else { // only a node can move a journal
		f.Actions = e.suspect(c, f.Actions...)
	}
	e.add(f).immediately()
}

// checkDamage reports corrupt blocks.
func checkDamage(e *examination) {
	for _, c := range e.Fleet.Chunkservers {
		if c.Connected {
			checkBlocks(e, c)
		} else {
			e.unknown(corruptionKey(c))
		}
	}
}

func checkBlocks(e *examination, c client.Chunkserver) {
	k := corruptionKey(c)
	s := cmp.Or(c.Search, new(client.Search)) // nil until the first heartbeat
	left, damaged := s.Left, s.Suspect || s.Recent

	scrub := fmt.Sprintf("; a scrub is %.0f%% complete", 100*s.Done)
	unrepaired := "has " + english.Plural(int(left), "unrepaired corrupt block or index page", "unrepaired corrupt blocks or index pages") + scrub
	title, repaired := "corruption on "+e.label(c)+" was repaired", "found and repaired corrupt blocks"+scrub
	if e.Fleet.LossAccepted { // older blocks may have replaced them
		title, repaired = "corruption on "+e.label(c)+" is gone", "had corrupt blocks, which were repaired or replaced"+scrub
	}

	switch {
	case left > 0 && !damaged && len(e.Fleet.Unreadable) > 0:
		// The blocks were corrupt on the replica that this one was copied from. checkLostData reports them.
		e.unknown(k)
	case left > 0:
		patience := maxRepair
		if unchanged, _ := e.observe("left "+k, fmt.Sprint(left)); unchanged >= maxRepairPause || e.open[k].Severity == string(Problem) {
			patience = 0
		}
		at := e.at(c)
		e.add(Finding{
			Key: k, Severity: Problem, Title: e.label(c) + " has unrepaired corrupt blocks", What: e.name(c) + " " + unrepaired,
			Why: "No other replica has supplied them so far, so reads of these blocks fail; corrupt data is never returned.",
			// Chunkservers that are down may hold intact replicas.
			Actions: append(e.start(e.away(anyChunkserver)...), at.search("list the blocks", "corrupt|damage"), at.smart()),
		}).waitFor(patience, fmt.Sprintf("%s is repairing %s", e.name(c), english.Plural(int(left), "corrupt block or index page", "corrupt blocks or index pages")),
			"It copies them from the other replicas, so waiting is enough for now.")
	case damaged:
		e.add(Finding{
			Key: k, Severity: Warning, Title: title, What: e.name(c) + " " + repaired,
			Why: e.reassure(noLoss, "a drive that has corrupted data is likely to do so again."), Actions: e.suspect(c),
		}).immediately()
	default:
		e.sound(k, e.label(c)+" has passed a scrub").immediately()
	}
}
