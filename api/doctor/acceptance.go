package doctor

import (
	"fmt"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/internal/phrase"
)

// checkAcceptance reports a restore of the metadata that waits for its acceptance. After a restore by version 0.13.0,
// only the tokens and shares wait.
func checkAcceptance(e *examination) {
	if e.Watch == nil {
		return
	}
	suspends := e.Watch.SuspendedTokens+e.Watch.SuspendedShares > 0
	suspended := english.Plural(e.Watch.SuspendedTokens, "token", "") + " and " + english.Plural(e.Watch.SuspendedShares, "share", "")

	if restore := e.Watch.Unaccepted; restore != nil {
		f := Finding{
			Key: key("unaccepted-restore", ""), Severity: Problem, Title: "the restore of the metadata is not accepted",
			What: "the restore of the metadata is not accepted: its last change is from " + phrase.TimeAndAge(restore.Time, e.Now),
			Why: "Until you accept it, no volume can be written or changed, and you can restore another source instead. " +
				"The acceptance permanently frees the data of later snapshots.",
			Actions: acceptRestore,
		}
		if suspends {
			f.Why += fmt.Sprintf(" The restore has also suspended %s.", suspended)
		}
		e.add(f).during(atAcceptance)
		return
	}

	if suspends {
		e.add(Finding{
			Key: key("suspended-access", ""), Severity: Problem, Title: "the restored tokens and shares are suspended",
			What:    "the restore of the metadata has suspended " + suspended,
			Why:     "Some may have been revoked after the backup. The programs and disks that use the tokens wait, and the guests cannot create clones.",
			Actions: acceptRestore,
		}).during(atAcceptance)
	}
}

var acceptRestore = steps(
	hand(`check that no backup and no server's directory has newer metadata; see "Restore another source" in `+lostServersPage),
	hand("with an administrator's certificate or a server's admin socket, repeat each token revoke, user disable and snapshot unshare that is newer than the backup; include the users with certificates"),
	run("then review and accept the restore, with its remaining tokens and shares; this is final", "localsnap cluster accept-access"),
)
