package doctor

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

const (
	// maxSilence is the longest normal gap between a connected chunkserver's heartbeats.
	maxSilence = 2 * time.Second
	// maxReportAge exceeds the time for which a node counts as up after its last report.
	maxReportAge = 5 * time.Second
	// maxStart is how long a drive may take to start before that is a message.
	maxStart = time.Minute
)

// checkDrives reports the drives and chunkservers that do not serve.
func checkDrives(e *examination) {
	for _, n := range e.Nodes.Nodes {
		for _, d := range n.Drives {
			checkDrive(e, n, d)
			if d.System && n.Up && d.State.Works() {
				e.add(Finding{
					Key: key("system-drive", d.Name), Severity: Note, What: driveName(d) + " is on the system's own file system",
					Why: "That suits a trial, but other programs compete for its space and its I/O.", Actions: steps(replaceDrive(n, d)),
				})
			}
		}
	}
	for _, c := range e.Fleet.Chunkservers {
		if _, listed := e.drives[c.ID]; !listed && !c.Connected {
			checkDisconnected(e, c)
		}
	}
}

func checkDrive(e *examination, n client.Node, d client.Drive) {
	k := driveKey(d)
	c, registered := e.chunkservers[d.Chunkserver]
	switch {
	case d.State == client.DriveStarting && n.Up:
		checkStarting(e, n, d).quiet(excuse(n))
	case (d.State == client.DriveMissing || d.State == client.DriveFailed) && n.Up:
		checkBroken(e, n, d).quiet(excuse(n))
	case !registered:
		e.unknown(k)
	case c.Connected:
		e.sound(k, k+" is back"+e.catchingUp(d))
	default:
		checkDisconnected(e, c).absorbedBy(e.absence(n))
	}
}

// catchingUp continues the announcement that some drives are back, if the data is not as safe as before yet.
func (e *examination) catchingUp(drives ...client.Drive) string {
	if slices.ContainsFunc(e.chunkserversOf(drives...), e.degraded) {
		return ", but not all replicas are in sync yet"
	}
	return ""
}

func checkStarting(e *examination, n client.Node, d client.Drive) *entry {
	f := Finding{
		Key: driveKey(d), Severity: Problem, Title: driveKey(d) + " is down",
		What: driveName(d) + " is starting, and has not finished replaying its journal or rebuilding its index",
		Why:  e.risk(e.chunkserversOf(d)...), Actions: steps(installOf(n).logs("see whether it makes progress"), e.at(e.chunkservers[d.Chunkserver]).smart()),
	}
	if d.Replicas == 0 {
		f.Severity, f.Title, f.Actions = Warning, driveKey(d)+" does not start", steps(revive(n, d))
	}
	early := driveName(d) + " is starting"
	if d.Replayed > 0 {
		early += fmt.Sprintf(", and has replayed %d%% of its journal", d.Replayed)
		f.What = early
	}
	return e.add(f).waitFor(maxStart, early, "After a crash it first replays its journal, so waiting is enough.")
}

// unmounted captures the cause in a node's report of a missing drive. The report is written for the node's
// log, so the rest of it would repeat the title and the steps of the finding.
var unmounted = regexp.MustCompile(`^the (?:drive|store) of .*? is missing: (.*)\. Mount it`)

// checkBroken reports a drive that is missing or has failed.
func checkBroken(e *examination, n client.Node, d client.Drive) *entry {
	fault := " has failed"
	if d.State == client.DriveMissing {
		fault = " is missing"
	}
	f := Finding{Key: driveKey(d), Severity: Problem, Title: driveKey(d) + fault, What: driveName(d) + fault, Why: e.risk(e.chunkserversOf(d)...), Actions: steps(revive(n, d))}
	if match := unmounted.FindStringSubmatch(d.LastError); match != nil {
		if d.Device == "" { // the cause names the directory
			f.What = f.Title
		}
		f.What += ": " + match[1]
	} else if d.LastError != "" {
		f.What += ": " + d.LastError
	}
	if c := e.chunkservers[d.Chunkserver]; !c.Awaited && !e.holdsLast(c) { // these have findings of their own, with the risk
		f.Actions = append(f.Actions, replaceDrive(n, d).in(Lost))
		if d.Removable {
			f.Actions = append(f.Actions, removeDrive(d).in(Lost).or())
		}
	}
	return e.add(f)
}

// checkDisconnected reports a chunkserver that is down for no known reason.
func checkDisconnected(e *examination, c client.Chunkserver) *entry {
	placed, listed := e.drives[c.ID]
	f := Finding{
		Key: e.downKey(c), Severity: Problem, Title: e.label(c) + " is down", What: e.name(c) + " is down",
		Why: e.risk(c), Actions: append(e.start(c), e.replaceLost(c)...),
	}
	quiet, cause := excuse(placed.node), e.expiry(c.Address)
	var patience time.Duration
	switch {
	case c.Unheard:
		f.Severity, f.What = Note, "the leader was just elected and has no heartbeat yet from "+e.name(c)
		f.Why, f.Actions = "It is not known to be down.", steps(wait("check again in a few seconds", ""))
		quiet = "the leader is new"
	case c.Awaited:
		cause = cmp.Or(cause, keyOf("awaited", c))
	case e.holdsLast(c):
		f.Actions = e.start(c) // checkStranded has the steps for its loss
	case placed.drive.State == client.DriveRemoving:
		f.What, f.Actions = f.What+", and being removed", append(steps(watchDrives), e.start(c)...)
		// The operator has given up this drive, as after the replacement of a dead machine.
		quiet, patience = cmp.Or(quiet, e.whileCopying()), maxResyncDelay
		if e.isOpen(f.Key) {
			quiet = "its failure has been reported"
		}
	case placed.node.Reports && placed.node.Up && 0 < c.Away && micros(c.Away) < maxReportAge:
		f.Actions = steps(checkAgain) // its node may be restarting, and has not reported a reason yet
	case c.Copysets > 0:
	case e.needed(c):
		f.What += ", and too few others can accept replicas"
	case e.degraded(c):
		f.What += ", and its replicas have not been rebuilt"
	default:
		f.What += " and holds no replicas"
		if c.Draining || !listed {
			f.Severity, f.Actions = Note, e.remove(c)
		}
	}
	return e.add(f).quiet(quiet).absorbedBy(cause).quietFor(patience)
}

// replaceLost returns the steps for a chunkserver that is permanently lost.
func (e *examination) replaceLost(c client.Chunkserver) []Action {
	switch {
	case c.Awaited, e.holdsLast(c): // these have findings of their own, with the risk
		return nil
	case e.needed(c):
		return steps(e.addDrive("to take over its replicas").in(Lost))
	case c.Copysets > 0 && c.ReplacedIn > 0:
		return steps(wait(fmt.Sprintf("its replicas are rebuilt automatically, in %v", micros(c.ReplacedIn).Round(time.Second)), "").in(Lost))
	case c.Copysets > 0 && !e.degraded(c) && !c.Draining: // they were rebuilt on machines that had one already
		return steps(call(Drain, c).in(Lost))
	case c.Copysets > 0:
		return steps(wait("its replicas are rebuilt automatically", "").in(Lost))
	case e.degraded(c):
		return steps(wait("resolve the findings about the others", "").in(Lost))
	}
	return steps(e.remove(c)[0].in(Lost))
}

// Silent reports whether c is connected but its heartbeats are overdue.
func Silent(c client.Chunkserver) bool { return c.Connected && micros(c.Silent) > maxSilence }

// checkStalledDrives reports the chunkservers that are connected, but do not work.
func checkStalledDrives(e *examination) {
	e.judgeConnected("stall", func(k string, c client.Chunkserver) {
		at, node := e.at(c), e.drives[c.ID].node
		switch {
		case Silent(c):
			e.add(Finding{
				Key: k, Severity: Problem, Title: e.label(c) + " sends no heartbeats", What: fmt.Sprintf("%s has sent no heartbeat for %.1f s", e.name(c), float64(c.Silent)/1e6),
				Why: "I/O on its data stalls or fails over to the other replicas.", Actions: steps(at.logs("check its drive, network and load")),
			}).quiet(excuse(node)).absorbedBy(e.absence(node))
		case c.Hung > 0:
			e.add(Finding{
				Key: k, Severity: Problem, Title: e.label(c) + " has stalled writes", What: fmt.Sprintf("%s has stalled writes for %.0f s", e.name(c), float64(c.Hung)/1e6),
				Why: "Writes wait if the other replicas cannot continue without it.", Actions: steps(at.run("look for I/O errors", "dmesg"), at.smart()),
			})
		default:
			e.sound(k, e.label(c)+" responds again")
		}
	})
}

// checkSlowDrives reports the drives that the leader has demoted, or that fall behind the others.
func checkSlowDrives(e *examination) {
	e.judgeConnected("slow", func(k string, c client.Chunkserver) {
		if c.Latency == 0 && !c.Slow {
			e.sound(k, e.label(c)+" keeps up again")
			return
		}
		watch := e.at(c).run("watch its load", "iostat -x 1")
		f := Finding{Key: k, Severity: Note, Title: e.label(c) + " keeps up again", Actions: e.suspect(c, append(steps(watch), e.suspectJournal(c)...)...)}
		out := e.leftOut(c)
		switch {
		case c.Latency > 0:
			f.What = fmt.Sprintf("%s is slow: %.1f ms per sync, other drives %.1f ms", e.name(c), float64(c.Latency)/1e3, float64(c.UsualLatency)/1e3)
			f.Why = "It is not chosen as a primary, and writes wait for it while it is in sync."
		case out:
			f.What = e.name(c) + " cannot keep up with the other drives"
		default:
			f.What, f.Why = e.name(c)+" is keeping up again after repeatedly falling behind", "It is not chosen as a primary until it has kept up for an hour."
		}
		mixed := e.shown(keyOf("mixed", c))
		if !out {
			if e.slowerKind(c) { // a replacement of the same kind would be as slow
				f.Actions = steps(watch, e.at(c).smart())
			}
			e.add(f).quiet("it may fall behind again").absorbedBy(mixed)
			return
		}
		if mixed != "" {
			f.Actions = append(steps(e.at(c).smart()), e.reclassify(c)...)
		}
		f.Severity, f.Title, f.Why = Warning, e.label(c)+" is too slow", "Its volumes run degraded without it, and the delay before each resync grows."+e.delayText(c)
		e.add(f).quiet(excuse(e.drives[c.ID].node))
	})
}

// checkSlowReads reports the drives whose reads are slow, unless their writes are reported as slow too.
func checkSlowReads(e *examination) {
	e.judgeConnected("slow-reads", func(k string, c client.Chunkserver) {
		if c.ReadLatency == 0 {
			e.sound(k, e.label(c)+" has no more slow reads")
			return
		}
		var cause string
		if c.Latency > 0 {
			cause = cmp.Or(e.shown(keyOf("slow", c)), e.shown(keyOf("mixed", c)))
		}
		at := e.at(c)
		e.add(Finding{
			Key: k, Severity: Warning, Title: e.label(c) + " reads slowly",
			What:    fmt.Sprintf("%s takes %.0f ms per read", e.name(c), float64(c.ReadLatency)/1e3),
			Why:     "Clients wait for these reads, because the drive stays in service. Unless another program keeps it busy, it probably retries them, and may fail soon.",
			Actions: e.suspect(c, at.run("watch its load", "iostat -x 1"), at.run("look for I/O errors", "dmesg")),
		}).quiet(excuse(e.drives[c.ID].node)).absorbedBy(cause)
	})
}

// risk describes what the absence of some chunkservers means for the data.
func (e *examination) risk(down ...client.Chunkserver) string {
	var blocked, alone, degraded group
	seen := make(map[uint64]bool) // copysets
	unrebuilt := false
	for _, c := range down {
		unrebuilt = unrebuilt || e.degraded(c)
		for _, set := range e.memberships[c.ID] {
			switch current := e.current(*set); {
			case seen[set.ID]:
			case e.blocked(*set):
				blocked.add(*set)
			case current == 1 && set.ReplicaCount() == 2:
				alone.add(*set)
			default:
				degraded.add(*set)
			}
			seen[set.ID] = true
		}
	}
	switch {
	case slices.ContainsFunc(down, func(c client.Chunkserver) bool { return c.Awaited }):
		return "The cluster was restored, and does not know yet which replicas it holds. They may be the only current ones."
	case blocked.copysets > 0:
		return "I/O on " + e.share(blocked) + " waits, because too few replicas are left."
	case alone.copysets > 0:
		return e.alone(alone)
	case degraded.copysets > 0:
		return e.reassure("No data is lost and ", fmt.Sprintf("I/O continues%s, but one more failure can block it.", e.inPools(degraded)))
	case unrebuilt:
		return e.reassure(noLoss, "not all replicas have been rebuilt on other drives.")
	}
	return "No data is at risk, because it holds no replicas."
}
