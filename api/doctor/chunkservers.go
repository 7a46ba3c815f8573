package doctor

import (
	"fmt"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

const (
	// copies is how many chunkservers keep each copyset.
	copies = 3

	// maxSilence is how long a chunkserver that is connected may say nothing.
	maxSilence = 2 * time.Second
)

func name(c client.Chunkserver) string { return fmt.Sprintf("chunkserver %d (%s)", c.ID, c.Address) }

// takers counts the chunkservers that can have copies, but for one.
func (e *Evidence) takers(but client.Chunkserver) (n int) {
	for _, c := range e.Fleet.Chunkservers {
		if c.ID != but.ID && (c.Connected || c.Unheard) && !c.Draining && !c.Full {
			n++
		}
	}
	return n
}

// replace has others get the copies of a chunkserver whose disk is not to be trusted: one after
// the other, as those who get them must not have to leave, too.
func (e *Evidence) replace(c client.Chunkserver) (do []Action) {
	if c.Draining {
		return nil // it is being replaced, and removed when it has no copies any more
	}
	for _, o := range e.Fleet.Chunkservers {
		if o.Draining && o.Copysets > 0 || o.Forgetful && o.ID < c.ID {
			return []Action{wait(fmt.Sprintf("first replace chunkserver %d", o.ID)).in(Replaced)}
		}
	}
	if e.takers(c) < copies {
		do = append(do, add("start another chunkserver").in(Replaced))
	}
	return append(do, to(Drain, c).in(Replaced))
}

// disk has somebody look at the disk of a chunkserver.
func disk(c client.Chunkserver, more string) Action { return handAt(c, more+"smartctl -a on its disk") }

func checkChunkservers(e *Evidence, found *findings) {
	if n := len(e.Fleet.Chunkservers); e.Refusal == nil && n < copies {
		found.add(Problem, fmt.Sprintf("%d chunkservers have ever been seen", n),
			"All data is kept in three copies, so nothing can be written before there are three.", add("start more: localsnap chunkserver serve --help"))
	}
	for _, s := range e.Fleet.Strangers {
		if s.Cluster != "" {
			found.add(Problem, fmt.Sprintf("a chunkserver (%s) is not taken in: its directory is of cluster %s", s.Address, s.Cluster),
				"Nothing of that is used here, and nothing in it is touched.",
				hand("give it its own directory, or an empty one; or if it is to be of that cluster, the --servers of that", machine(s.Address)))
			continue
		}
		found.add(Problem, fmt.Sprintf("a chunkserver (%s) is not taken in: its copies of %d copysets are from before the cluster was restored", s.Address, s.Copies),
			"They may have writes that are lost elsewhere, so nothing in its directory is touched.",
			hand("decide what becomes of them: docs/disaster-recovery.md, \"A chunkserver comes back too late\"", machine(s.Address)))
	}
	for _, c := range e.Fleet.Chunkservers {
		if c.Connected {
			checkConnected(e, c, found)
		} else if !e.ended(c.Address) { // else that is why, and said
			checkAway(e, c, found)
		}
	}
}

// start has chunkservers come back that are away.
func (e *Evidence) start(away ...client.Chunkserver) (do []Action) {
	runs := make(map[string]bool) // by address
	for _, s := range e.Fleet.Strangers {
		runs[s.Address] = true
	}
	for _, c := range e.Fleet.Chunkservers {
		runs[c.Address] = runs[c.Address] || c.Connected
	}
	var stopped []client.Chunkserver
	for _, c := range away {
		switch {
		case runs[c.Address]:
			do = append(do, handAt(c, "give it its own directory back: it runs with another one"))
		case e.ended(c.Address):
			do = append(do, handAt(c, "give it another certificate: localsnap cert node --help"))
		default:
			stopped = append(stopped, c)
		}
	}
	if len(stopped) > 0 {
		do = append(do, to(Start, stopped...))
	}
	return do
}

func checkAway(e *Evidence, c client.Chunkserver, found *findings) {
	switch {
	case c.Unheard:
		found.add(Note, "the leader has been elected just now, and has yet to hear of "+name(c), "It is not known to be away.", wait("ask again in a few seconds"))
	case c.Awaited:
		remove := to(Remove, c).in(Lost)
		remove.GivesUp = true
		found.add(Problem, name(c)+" is away, and I/O waits for it",
			"The cluster was restored. This chunkserver may have the latest copies, with writes that were answered: they are lost if it is given up.", append(e.start(c), remove)...)
	case c.Copysets > 0:
		lost := wait("others get its copies by themselves")
		if c.ReplacedIn > 0 {
			lost.Hint += fmt.Sprintf(", in %v", (time.Duration(c.ReplacedIn) * time.Microsecond).Round(time.Second))
		}
		if e.takers(c) < copies {
			lost = add("start another chunkserver, which gets its copies")
		}
		found.add(Problem, name(c)+" is away", fmt.Sprintf("%d copysets lack a copy: I/O waits where less than two others are there.", c.Copysets), append(e.start(c), lost.in(Lost))...)
	case e.takers(c) < copies:
		found.add(Problem, name(c)+" is away, and there are no three others that can have copies", "What others lack can't be kept in three copies.",
			append(e.start(c), add("start another chunkserver").in(Lost))...)
	default:
		found.add(Note, name(c)+" is away, and keeps no copies", "It is not missed.", to(Remove, c))
	}
}

// Silent reports whether a chunkserver is connected, but has said nothing for too long.
func Silent(c client.Chunkserver) bool {
	return c.Connected && time.Duration(c.Silent)*time.Microsecond > maxSilence
}

func checkConnected(e *Evidence, c client.Chunkserver, found *findings) {
	switch {
	case Silent(c):
		found.add(Problem, fmt.Sprintf("%s has said nothing for %.1f s", name(c), float64(c.Silent)/1e6), "What it keeps has to wait, or go on without it.",
			handAt(c, "look at its disk, its network and its load: journalctl -u localsnap-chunkserver"))
	case c.Draining && c.Copysets == 0 && !c.Awaited && e.takers(c) >= copies:
		found.add(Note, name(c)+" has given all its copies to others", "It can go.", to(Stop, c), to(Remove, c))
	case c.Slow && e.leftOut(c):
		found.add(Warning, name(c)+" can't keep up with the others", "Copysets go on without its copy, and it is left alone for longer each time.",
			append([]Action{disk(c, "iostat -x 1; ")}, e.replace(c)...)...)
	case c.Slow:
		found.add(Note, name(c)+" keeps up again, after it has failed to again and again", "Copysets have no primary there before it has done so for an hour.",
			append([]Action{disk(c, "iostat -x 1; ")}, e.replace(c)...)...)
	case c.Awaited: // it may have copies that nobody else has
	case c.Draining && e.takers(c) < copies:
		found.add(Warning, name(c)+" is to leave, and there are no three others that can have copies", "So it keeps those that it has.",
			add("start another chunkserver, which gets them"), to(Keep, c).or())
	}
}

// leftOut reports whether a copyset goes on without the copy that a chunkserver has.
func (e *Evidence) leftOut(c client.Chunkserver) bool {
	return slices.ContainsFunc(e.Pool.Copysets, func(set client.Copyset) bool {
		return slices.Contains(set.Members, client.CopysetMember{Chunkserver: c.ID, State: client.MemberOut})
	})
}

func checkDamage(e *Evidence, found *findings) {
	for _, c := range e.Fleet.Chunkservers {
		if c.Forgetful {
			found.add(Problem, name(c)+" has lacked writes that it had acknowledged",
				"Its disk does not keep what it has synced, or its directory is an old copy. The next loss of power may show the same of another one.",
				append([]Action{disk(c, "look whether its cache outlasts a loss of power; ")}, e.replace(c)...)...)
		}
		left, searched := c.Unmended, ""
		damaged := c.Damaged > 0
		if s := c.Search; s != nil { // else an older version tells only what it has met since it began
			left, damaged = s.Left, s.Suspect
			searched = fmt.Sprintf("; its disk is searched for more (%.0f %%)", 100*s.Done)
		}
		switch {
		case left > 0 && c.Search == nil:
			found.add(Problem, fmt.Sprintf("%s could not put damaged blocks right (%d attempts)", name(c), left),
				"No other copy had them at that time. Reading them fails; wrong data is never returned.", e.mend(c)...)
		case left > 0:
			found.add(Problem, fmt.Sprintf("%s has %d damaged blocks that are not put right%s", name(c), left, searched),
				"No other copy had them when it was tried, which it is again. Reading them fails; wrong data is never returned.", e.mend(c)...)
		case damaged && c.Search == nil:
			found.add(Warning, fmt.Sprintf("%s has found %d damaged blocks, and put them right", name(c), c.Damaged),
				"A disk that loses data once does so again.", append([]Action{disk(c, "")}, e.replace(c)...)...)
		case damaged:
			found.add(Warning, fmt.Sprintf("%s had damaged blocks, which are put right%s", name(c), searched),
				"A disk that loses data once does so again.", append([]Action{disk(c, "")}, e.replace(c)...)...)
		}
	}
}

// mend looks for good copies of damaged blocks: those that are away may have them.
func (e *Evidence) mend(c client.Chunkserver) (do []Action) {
	do = e.start(e.away(func(client.Chunkserver) bool { return true })...)
	return append(do, disk(c, "journalctl -u localsnap-chunkserver | grep mended; "))
}
