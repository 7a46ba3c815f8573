package doctor

import (
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/api/client"
)

// A server also stops if a log entry fails even after a rebuild of its state. That is probably a bug, and the files are
// intact. So the first advice is always a version that can apply the entry, which loses nothing. The second depends on
// the other servers:
//
//   - With a leader, they have applied the entry. The server can then be replaced like a damaged one.
//   - If all voters have stopped at that entry when it was new, none has acknowledged it or a later one. A restore can then end before it.
//   - Otherwise a server may have applied it, so no restore is advised.

func isBug(d *client.ServerDamage) bool { return d.Entry != 0 }

func bugState(d *client.ServerDamage) string {
	return fmt.Sprintf("has stopped at log entry %d (%s), probably because of a bug of localsnap", d.Entry, d.Command)
}

var installFix = hand("report the bug, with the file of localsnap doctor --bundle report.tar.gz; install a version that fixes it: the servers then continue, and lose nothing")

// notAllStopped is the last step if a voter may have applied the entry.
var notAllStopped = hand(`if no such version exists, start all servers, and check again; see "A bug stops the servers" in ` + lostServersPage)

// stoppedByBug returns the finding for a server of this machine about which no leader has reported.
func (e *examination) stoppedByBug(d *client.ServerDamage, at install) Finding {
	s := client.Server{ID: d.Server, Address: d.Address}
	f := Finding{
		Key: serverKey(s), Severity: Problem, Title: damageTitle(d), What: damageSummary(d),
		Why: damageError(d) + " Its files and the data drives are intact.",
	}

	if d.Replayed {
		f.Why += " It may have applied this entry before a restart, so a restore that omits the entry could lose acknowledged changes."
		f.Actions = steps(installFix, hand("if the version has changed, install the previous one again").or(), notAllStopped)
		return f
	}

	someRespond := slices.ContainsFunc(e.Asked, func(other Asked) bool { return other.Err == nil || other.Refused })
	if !d.AllVoters || someRespond {
		f.Actions = steps(installFix, notAllStopped)
		return f
	}

	f.Why += " All voters have stopped at this entry, so none has acknowledged it or a later one." +
		" A restore omits those entries. Like any restore, it disconnects all writers, and waits for your acceptance."
	stopOthers := hand("stop all other metadata servers")
	if at.manager == systemd {
		restore := at.run("", fmt.Sprintf("localsnap node restore --before-entry %d", d.Entry))
		rejoin := run("on each other machine with a metadata server", nodeRejoin)
		f.Actions = append(steps(installFix), allIn(Unfixed, steps(stopOthers, restore, rejoin, nextSteps))...)
		return f
	}

	command := fmt.Sprintf("%s --before-entry %d", restoreCommand(s, d.Dir, e.asideDir(d.Dir)), d.Entry)
	restore := steps(stopOthers, at.pause(), e.setAside(at, d.Dir), at.run("", command))
	rejoin := hand("start the other servers, and check again on their machines, for the steps that let them join")
	f.Actions = append(steps(installFix), allIn(Unfixed, slices.Concat(restore, at.startRestored(d.Dir), steps(afterRestore, rejoin)))...)
	return f
}
