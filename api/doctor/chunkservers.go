package doctor

import (
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
)

const (
	// maxSilence is the longest normal gap between a connected chunkserver's heartbeats.
	maxSilence = 2 * time.Second
)

// takers counts the other chunkservers of the same class as but that can accept replicas.
func (e *Evidence) takers(but client.Chunkserver) (n int) {
	for _, c := range e.Fleet.Chunkservers {
		if c.ID != but.ID && c.Class == but.Class && (c.Connected || c.Unheard) && !c.Draining && !c.Full {
			n++
		}
	}
	return n
}

// replace returns the actions that replace a chunkserver with a suspect disk. Chunkservers
// are replaced one at a time, so that replicas do not move to one that is also leaving.
func (e *Evidence) replace(c client.Chunkserver) (do []Action) {
	if c.Draining {
		return nil // already being replaced; its removal is advised once it is empty
	}
	for _, o := range e.Fleet.Chunkservers {
		if o.Draining && o.Copysets > 0 || o.Forgetful && o.ID < c.ID {
			return []Action{wait("first replace " + e.brief(o)).in(Replaced)}
		}
	}
	if n, d, ok := e.driveOf(c.ID); ok {
		return []Action{replaceDrive(n, d).in(Replaced)}
	}
	if e.needed(c) {
		do = append(do, add("start another chunkserver").in(Replaced))
	}
	return append(do, to(Drain, c).in(Replaced))
}

// disk returns the action of checking c's disk, after the steps in more.
func disk(c client.Chunkserver, more string) Action { return handAt(c, more+"smartctl -a on its disk") }

func checkChunkservers(e *Evidence, found *findings) {
	if n, needed := len(e.Fleet.Chunkservers), e.maxReplicas(); e.Refusal == nil && n < needed {
		found.add(Problem, "only "+english.Plural(n, "chunkserver has", "chunkservers have")+" registered",
			"Data is to have "+english.Plural(needed, "replica", "")+", and each needs its own chunkserver.", add("start more: localsnap chunkserver serve --help"))
	}
	for _, s := range e.Fleet.Strangers {
		checkRejected(s, found)
	}
	for _, c := range e.Fleet.Chunkservers {
		if c.Connected {
			checkConnected(e, c, found)
		} else if !e.ended(c.Address) { // checkCertificates reports an expired certificate
			checkDisconnected(e, c, found)
		}
	}
}

// checkRejected reports why a chunkserver was rejected.
func checkRejected(s client.Stranger, found *findings) {
	rejected, on := fmt.Sprintf("a chunkserver (%s) was rejected: ", s.Address), machine(s.Address)
	switch {
	case s.Cluster != "":
		found.add(Problem, rejected+"its directory belongs to cluster "+s.Cluster, "Its data is neither used nor modified.",
			hand("restart it with its own directory or an empty one, or with the --servers of that cluster", on))
	case s.Newer:
		found.add(Problem, rejected+"its directory is newer than the metadata",
			"The metadata servers run on older copies of their directories. Its replicas may hold writes that the others lack, so they are not modified.",
			hand("to continue with its data, restore the metadata from a server's directory: localsnap cluster restore --help"),
			hand("to give up its data, restart it with an empty directory", on).or())
	case s.CopyOf != 0:
		found.add(Problem, rejected+fmt.Sprintf("its directory is an older copy of that of chunkserver %d", s.CopyOf),
			"It is admitted only if that chunkserver stays down until its replicas are due to be rebuilt.",
			hand("stop it, or restart it with an empty directory", on), wait("if the original is permanently lost, wait").or())
	default:
		found.add(Problem, rejected+"its replicas of "+english.Plural(s.Copies, "copyset", "")+" predate the cluster restore",
			"They may hold writes that the other replicas have lost, so its directory is not modified.",
			hand("decide whether to keep them: docs/protect/lost-metadata-servers.md, \"A chunkserver comes back too late\"", on))
	}
}

// start returns the actions that bring disconnected chunkservers back.
func (e *Evidence) start(away ...client.Chunkserver) (do []Action) {
	runs := make(map[string]bool)     // by address
	rejected := make(map[string]bool) // with its own directory
	for _, s := range e.Fleet.Strangers {
		runs[s.Address], rejected[s.Address] = true, s.Newer
	}
	for _, c := range e.Fleet.Chunkservers {
		runs[c.Address] = runs[c.Address] || c.Connected
	}
	var stopped []client.Chunkserver
	for _, c := range away {
		switch {
		case rejected[c.Address]:
			do = append(do, wait("resolve the finding about its rejection"))
		case runs[c.Address]:
			do = append(do, handAt(c, "restart it with its original directory: it is running with a different one"))
		case e.ended(c.Address):
			do = append(do, handAt(c, "renew its certificate: localsnap cert node --help"))
		default:
			stopped = append(stopped, c)
		}
	}
	if len(stopped) > 0 {
		do = append(do, to(Start, stopped...))
	}
	return do
}

func checkDisconnected(e *Evidence, c client.Chunkserver, found *findings) {
	switch {
	case c.Unheard:
		found.add(Note, "the leader was just elected and has no heartbeat yet from "+e.name(c), "It is not known to be down.", wait("check again in a few seconds"))
	case c.Awaited:
		remove := to(Remove, c).in(Lost)
		remove.GivesUp = true
		found.add(Problem, e.name(c)+" is down, and I/O is waiting for it",
			"The cluster was restored, and this chunkserver may hold the latest replicas. Removing it can lose acknowledged writes.", append(e.start(c), remove)...)
	case e.holdsLast(c), e.explained(c): // see checkStranded and checkNodes
	case c.Copysets > 0:
		lost := wait("its replicas are rebuilt automatically")
		if c.ReplacedIn > 0 {
			lost.Hint += fmt.Sprintf(", in %v", (time.Duration(c.ReplacedIn) * time.Microsecond).Round(time.Second))
		}
		if e.needed(c) {
			lost = add("start another chunkserver to take over its replicas")
		}
		found.add(Problem, e.name(c)+" is down", english.Plural(c.Copysets, "copyset is", "copysets are")+" degraded. I/O blocks on any copyset with too few available replicas.", append(e.start(c), lost.in(Lost))...)
	case e.needed(c):
		found.add(Problem, e.name(c)+" is down, and too few others can accept replicas", "Degraded copysets cannot return to their replica count.",
			append(e.start(c), add("start another chunkserver").in(Lost))...)
	case e.degraded(c):
		found.add(Problem, e.name(c)+" is down, and its replicas have not been rebuilt", "The other chunkservers have not yet restored the replica count, or lack the space.",
			append(e.start(c), wait("resolve the findings about the others").in(Lost))...)
	default:
		found.add(Note, e.name(c)+" is down and holds no replicas", "The cluster does not need it.", to(Remove, c))
	}
}

// Silent reports whether c is connected but its heartbeats are overdue.
func Silent(c client.Chunkserver) bool {
	return c.Connected && time.Duration(c.Silent)*time.Microsecond > maxSilence
}

func checkConnected(e *Evidence, c client.Chunkserver, found *findings) {
	switch {
	case Silent(c):
		found.add(Problem, fmt.Sprintf("%s has sent no heartbeat for %.1f s", e.name(c), float64(c.Silent)/1e6), "I/O on its copysets stalls or fails over to the other replicas.",
			handAt(c, "check its disk, network and load: journalctl -u localsnap-chunkserver"))
	case c.Hung > 0:
		found.add(Problem, fmt.Sprintf("the disk of %s has stalled writes for %.0f s", e.name(c), float64(c.Hung)/1e6), "Writes wait on the copysets that cannot continue without it.",
			disk(c, "dmesg; "))
	case c.Draining && c.Copysets == 0 && !e.removing(c) && !c.Awaited && !e.needed(c):
		found.add(Note, e.name(c)+" is drained", "It can be removed.", to(Stop, c), to(Remove, c))
	case c.Slow && e.leftOut(c):
		found.add(Warning, e.name(c)+" cannot keep up with the other chunkservers", "Its copysets run degraded, and the delay before each resync grows.",
			append([]Action{disk(c, "iostat -x 1; ")}, e.replace(c)...)...)
	case c.Slow:
		found.add(Note, e.name(c)+" is keeping up again after repeatedly falling behind", "It is not chosen as a primary until it has kept up for an hour.",
			append([]Action{disk(c, "iostat -x 1; ")}, e.replace(c)...)...)
	case c.Awaited: // it may hold the only current replicas
	case c.Draining && e.needed(c):
		found.add(Warning, e.name(c)+" is draining, but too few others can accept replicas", "The drain cannot finish.",
			add("start another chunkserver to take over its replicas"), to(Keep, c).or())
	}
}

// leftOut reports whether any copyset has marked c's replica out.
func (e *Evidence) leftOut(c client.Chunkserver) bool {
	return slices.ContainsFunc(e.Pool.Copysets, func(set client.Copyset) bool {
		return slices.Contains(set.Members, client.CopysetMember{Chunkserver: c.ID, State: client.MemberOut})
	})
}

// checkComparisons reports replicas whose digests differ.
func checkComparisons(e *Evidence, found *findings) {
	for _, c := range e.Fleet.Chunkservers {
		if c.Search != nil && c.Search.Differing > 0 {
			found.add(Problem, fmt.Sprintf("%s has %s from another replica", e.name(c), english.Plural(int(c.Search.Differing), "chunk that differs", "chunks that differ")),
				"Both replicas match their own checksums, so one has missed or altered a write. Reads may return either version.",
				handAt(c, "find the chunkserver that differs from both others: journalctl -u 'localsnap-*' -g 'replicas differ'"),
				hand("test the memory of its machine, and drain that chunkserver"))
		}
	}
}

func checkDamage(e *Evidence, found *findings) {
	for _, c := range e.Fleet.Chunkservers {
		if c.Forgetful {
			found.add(Problem, e.name(c)+" has lost acknowledged writes",
				"Its disk does not honor fsync, or its directory was restored from an old copy. A power failure may expose the same fault on other chunkservers.",
				append([]Action{disk(c, "check that its write cache survives power loss; ")}, e.replace(c)...)...)
		}
		left, scrub := c.Unmended, ""
		damaged := c.Damaged > 0
		if s := c.Search; s != nil { // older versions report only counters since their start
			left, damaged = s.Left, s.Suspect
			scrub = fmt.Sprintf("; a scrub is %.0f%% complete", 100*s.Done)
		}
		switch {
		case left > 0 && c.Search == nil:
			found.add(Problem, fmt.Sprintf("%s could not repair corrupt blocks (%s)", e.name(c), english.Plural(int(left), "attempt", "")),
				"No other replica had them at the time. Reads of these blocks fail; corrupt data is never returned.", e.repair(c)...)
		case left > 0:
			found.add(Problem, fmt.Sprintf("%s has %s%s", e.name(c), english.Plural(int(left), "unrepaired corrupt block or index page", "unrepaired corrupt blocks or index pages"), scrub),
				"No other replica had them at the last attempt; the repair is retried. Reads of these blocks fail; corrupt data is never returned.", e.repair(c)...)
		case damaged && c.Search == nil:
			found.add(Warning, fmt.Sprintf("%s found and repaired %s", e.name(c), english.Plural(int(c.Damaged), "corrupt block", "")),
				"A disk that has corrupted data is likely to do so again.", append([]Action{disk(c, "")}, e.replace(c)...)...)
		case damaged:
			found.add(Warning, fmt.Sprintf("%s found and repaired corrupt blocks%s", e.name(c), scrub),
				"A disk that has corrupted data is likely to do so again.", append([]Action{disk(c, "")}, e.replace(c)...)...)
		}
	}
}

// repair returns the actions for unrepaired blocks. Chunkservers that are down may hold
// intact replicas, so it starts them first.
func (e *Evidence) repair(c client.Chunkserver) (do []Action) {
	do = e.start(e.away(func(client.Chunkserver) bool { return true })...)
	return append(do, disk(c, "journalctl -u localsnap-chunkserver -g 'corrupt|damage'; "))
}
