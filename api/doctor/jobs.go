package doctor

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/quote"
)

// stallLimit is how long a background job may make no progress.
const stallLimit = 10 * time.Minute

// A stall describes a background job, for the finding that it makes no progress.
type stall struct {
	key      string
	name     string
	progress string // changes while the job advances
	severity Severity
	reason   string   // what the job itself says that it waits for, if anything
	effect   string   // a sentence
	steps    []Action // besides those of a finding that explains it
}

// checkStall reports a job whose progress has not changed for stallLimit.
func (e *examination) checkStall(job stall) {
	idle, stalled := e.stalled(job.key, job.progress, stallLimit)
	if !stalled {
		e.sound(job.key, job.name+" makes progress again")
		return
	}
	f := Finding{Key: job.key, Severity: job.severity, Title: job.name + " makes no progress", Why: job.effect, Actions: job.steps}
	reason, quiet := job.reason, ""
	if cause := e.obstacle(); cause != nil {
		reason, f.Actions = cmp.Or(reason, cause.Title), append(steps(wait("first resolve that "+cause.Title, "")), job.steps...)
		if job.reason == "" && e.announced(cause) {
			quiet = "its cause has been reported"
		}
	} else if short := e.filter(tight); reason == "" && len(short) > 0 {
		reason, f.Actions = "there is little space on "+e.names(short), append(e.makeSpace(short[0].Class, false), job.steps...)
	}
	if len(f.Actions) == 0 {
		f.Actions = steps(listDrives, e.anywhere("chunkserver").search("find why on the machines that receive replicas", "resync"))
	}
	f.What = fmt.Sprintf("%s has made no progress for %v: %s", job.name, idle, cmp.Or(reason, "no drive reports a fault"))
	e.add(f).quiet(quiet)
}

// obstacle returns a finding whose fault keeps replicas from being copied, or nil.
func (e *examination) obstacle() *entry {
	if cause := e.outage(func(c client.Chunkserver) bool { return c.Copysets > 0 }); cause != "" {
		return e.byKey[cause]
	}
	for _, n := range e.entries {
		if n.Status == Reported && n.Severity == Problem && slices.Contains([]string{"stalled-drives", "network", "pools", "drive-space"}, n.Check) {
			return n
		}
	}
	return nil
}

// announced reports whether the event log has a finding, or is about to get it.
func (e *examination) announced(n *entry) bool { return n.Status != Quiet || e.isOpen(n.Key) }

// copied returns a value that changes while any replica is being copied. Jobs share the resyncs, so
// each counts as advancing then.
func (e *Evidence) copied() string {
	if r := e.Fleet.Rebuild; r != nil {
		return fmt.Sprint(r.Copysets, r.Done)
	}
	return ""
}

// checkCopying is checkStall for a job that moves replicas. A resync that stalls has its own finding.
func (e *examination) checkCopying(job stall) {
	job.progress += " " + e.copied()
	job.severity = Warning
	e.checkStall(job)
	if found := e.byKey[job.key]; found.Status == Reported && e.shown(key("stalled-rebuild", "")) != "" {
		found.quiet("the stalled resync has been reported")
	}
}

// checkNodeJobs reports the removals of drives, the retirements of nodes and the rolling restart.
func checkNodeJobs(e *examination) {
	for _, n := range e.Nodes.Nodes {
		if n.State == client.NodeRetiring {
			checkRetirement(e, n)
			continue
		}
		for _, d := range n.Drives {
			if d.State == client.DriveRemoving {
				checkRemoval(e, d)
			}
		}
	}
	r := e.Nodes.Restart
	if r == nil || len(r.Pending) == 0 && r.Failure == "" {
		return
	}
	pending, cancel := "These nodes were not restarted: "+firstFew(r.Pending)+".", run("", "localsnap cluster restart --cancel").or()
	if r.Failure != "" {
		const title = "the rolling restart has stopped"
		e.add(Finding{
			Key: key("restart", ""), Severity: Warning, Title: title, What: title + ": " + r.Failure,
			Why: pending, Actions: steps(run("resolve that, and repeat it", "localsnap cluster restart"), cancel),
		})
		return
	}
	e.checkCopying(stall{
		key: key("stalled-restart", ""), name: "the rolling restart", progress: fmt.Sprint(len(r.Pending), r.Waiting),
		reason: r.Waiting, effect: pending, steps: steps(hand("resolve that"), cancel),
	})
}

func cancelRetirement(n client.Node) Action {
	return run("", fmt.Sprintf("localsnap node retire %s --cancel", quote.Argument(n.Name)))
}

func checkRetirement(e *examination, n client.Node) {
	e.add(Finding{
		Key: key("retirement", n.Name), Severity: Note, What: nodeName(n) + " is being retired",
		Why: waitsFor(n.Waiting), Actions: steps(watchDrives, cancelRetirement(n).or()),
	})
	replicas, reason := 0, ""
	for _, d := range n.Drives {
		replicas += d.Replicas
		reason = cmp.Or(reason, d.Waiting)
	}
	e.checkCopying(stall{
		key: key("stalled-retirement", n.Name), name: "the retirement of " + nodeKey(n), progress: fmt.Sprint(replicas, n.Waiting),
		reason: cmp.Or(reason, n.Waiting), effect: "The cluster still depends on the node.", steps: steps(run("", "localsnap drive list"), cancelRetirement(n).or()),
	})
}

func checkRemoval(e *examination, d client.Drive) {
	e.add(Finding{
		Key: key("removal", d.Name), Severity: Note, What: driveName(d) + " is being removed",
		Why: waitsFor(d.Waiting), Actions: steps(watchDrives, cancelRemoval(d).or()),
	})
	e.checkCopying(stall{
		key: key("stalled-removal", d.Name), name: "the removal of " + driveKey(d), progress: fmt.Sprint(d.Replicas),
		reason: d.Waiting, effect: "The drive still has " + english.Plural(d.Replicas, "replica", "") + ", so do not unplug it.",
		steps: steps(run("", "localsnap drive list"), cancelRemoval(d).or()),
	})
}

func waitsFor(waiting string) string {
	if waiting == "" {
		return "The leader finishes this by itself."
	}
	return "Progress: " + waiting + "."
}

// checkMoves reports the drains, and the moves after a change of a pool, that make no progress.
func checkMoves(e *examination) {
	for _, c := range e.Fleet.Chunkservers {
		removal := e.drives[c.ID].drive.State == client.DriveRemoving
		if c.Draining && c.Copysets > 0 && !removal && e.shown(keyOf("drain", c)) == "" {
			e.checkCopying(stall{
				key: keyOf("stalled-drain", c), name: "the drain of " + e.label(c), progress: fmt.Sprint(c.Copysets),
				effect: "It still has " + english.Plural(c.Copysets, "replica", "") + ", so do not stop it.",
			})
		}
	}
	for _, p := range e.Pools.Pools {
		if p.Moving > 0 && !p.Unconfirmed && !p.Narrowed { // those wait for the operator, and say so
			e.checkCopying(stall{
				key: key("stalled-move", p.Name), name: "the move of " + poolKey(p), progress: fmt.Sprint(p.Moving),
				effect: Percent(p.Moving, p.Copysets) + " of its data has a replica too many, or one in another class.",
			})
		}
	}
}

// checkVolumeJobs reports the flattens and purges that keep failing.
func checkVolumeJobs(e *examination) {
	if e.Watch == nil {
		return
	}
	for _, kind := range []struct{ name, effect string }{
		{"flatten", "The clones stay usable, but still depend on their sources."},
		{"purge", "Deleted snapshots and volumes do not free their space."},
	} {
		k := key("failing", kind.name)
		var volumes []string
		failure := ""
		for _, j := range e.Watch.FailingJobs {
			if j.Job == kind.name && (micros(j.Age) >= stallLimit || e.isOpen(k)) {
				volumes, failure = append(volumes, j.File), cmp.Or(failure, j.Error)
			}
		}
		if len(volumes) == 0 {
			if micros(e.Watch.Term) < stallLimit { // this leader may not have tried them yet
				e.unknown(k)
			}
			continue
		}
		quiet := ""
		if cause := e.obstacle(); cause != nil && e.announced(cause) {
			quiet = "its cause has been reported"
		}
		e.add(Finding{
			Key: k, Severity: Warning, Title: "a " + kind.name + " makes no progress",
			What: fmt.Sprintf("the %s of %s keeps failing: %s", kind.name, firstFew(volumes), strings.ReplaceAll(failure, "\n", "; ")),
			Why:  kind.effect, Actions: steps(e.anywhere("server").search("the leader retries it; read its failures there", "failed, retrying.*"+kind.name)),
		}).quiet(quiet)
	}
}
