package doctor

import (
	"fmt"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
)

// checkChunkservers reports the chunkservers that the cluster lacks, rejects, awaits or no longer needs.
func checkChunkservers(e *examination) {
	if n, needed := len(e.Fleet.Chunkservers), e.maxReplicas(); e.Refusal == nil && n < needed {
		e.add(Finding{
			Key: key("too-few", ""), Severity: Problem, Title: "too few drives have registered", What: "only " + english.Plural(n, "drive has", "drives have") + " registered",
			Why: "Data is to have " + english.Plural(needed, "replica", "") + ", and each needs its own drive.", Actions: steps(e.addDrive("")),
		}).quietFor(stallLimit) // a new cluster grows one machine at a time
	}
	for _, s := range e.Fleet.Strangers {
		checkRejected(e, s)
	}
	for _, c := range e.away(func(c client.Chunkserver) bool { return c.Awaited }) {
		e.add(Finding{
			Key: keyOf("awaited", c), Severity: Problem, Title: "I/O is waiting for " + e.label(c), What: e.name(c) + " is down, and I/O is waiting for it",
			Why: "The cluster was restored and this drive may hold the latest replicas, so removing it can lose acknowledged writes.", Actions: append(e.start(c), declareLost(c)),
		}).absorbedBy(e.expiry(c.Address))
	}
	e.judgeConnected("drain", func(k string, c client.Chunkserver) { checkDrain(e, k, c) })
}

// checkRejected reports why a chunkserver was rejected.
func checkRejected(e *examination, s client.Stranger) {
	at := e.atAddress(s.Address, "chunkserver")
	f := Finding{Key: key("rejected", s.Address), Severity: Problem, Title: fmt.Sprintf("a drive (%s) was rejected", s.Address)}
	var reason string
	switch {
	case s.Cluster != "":
		reason, f.Why = "its directory belongs to cluster "+s.Cluster, "Its data is neither used nor modified."
		f.Actions = steps(at.hand("restart it with its own directory or an empty one, or with the --servers of that cluster"))
	case s.Newer:
		reason = "its directory is newer than the metadata"
		f.Why = "The metadata servers run on older copies of their directories, so its replicas may hold writes that the others lack, and are not modified."
		empty := at.hand("to give up its data, restart it with a new directory, and keep this one").or()
		empty.GivesUp = true
		f.Actions = steps(run("to continue with its data, restore the metadata from a server's directory", "localsnap cluster restore --help"), empty)
	case s.CopyOf != 0:
		reason = "its directory is an older copy of that of " + e.brief(client.Chunkserver{ID: s.CopyOf})
		f.Why = "It is admitted only if the original stays down until its replicas are due to be rebuilt."
		f.Actions = steps(at.hand("stop it, and keep its directory until the original is back"), wait("if the original is permanently lost, wait", "").or())
	default:
		reason = "it has " + english.Plural(s.Copies, "replica that predates", "replicas that predate") + " the cluster restore"
		f.Why = "They may hold writes that the other replicas have lost, so its directory is not modified."
		f.Actions = steps(at.hand(`decide whether to keep them: docs/protect/lost-metadata-servers.md, "A chunkserver comes back too late"`))
		if e.Watch != nil && e.Watch.Unaccepted != nil {
			f.Why += " Restore again before you accept the restore. The cluster then continues from the latest writes."
			f.Actions = e.restoreAgain()
		}
	}
	f.What = f.Title + ": " + reason
	if e.byKey[f.Key] == nil { // several directories may have been tried at one address
		e.add(f)
	}
}

// checkDrain reports a drain that has ended, or cannot.
func checkDrain(e *examination, k string, c client.Chunkserver) {
	switch {
	case !c.Draining, c.Awaited: // an awaited one may hold the only current replicas
	case e.needed(c):
		e.add(Finding{
			Key: k, Severity: Warning, What: e.name(c) + " is draining, but too few others can accept replicas", Why: "The drain cannot finish.",
			Actions: steps(e.addDrive("to take over its replicas"), e.keep(c).or()),
		}).quietFor(stallLimit) // its successor may be about to join
	case c.Copysets == 0 && e.drives[c.ID].drive.State != client.DriveRemoving: // the leader finishes a removal
		e.add(Finding{Key: k, Severity: Note, What: e.name(c) + " is drained", Why: "It can be removed.", Actions: e.remove(c)})
	}
}
