package doctor

import (
	"fmt"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/quote"
)

// tokenNotice is how long before its expiry a token is reported, if that is at most half of its lifetime.
const tokenNotice = 14 * 24 * time.Hour

// checkTokens reports the tokens that expire soon or have just expired. Their services stop without a new one.
func checkTokens(e *examination) {
	if e.Watch == nil {
		return
	}
	for _, t := range e.Watch.Tokens {
		end := time.UnixMicro(int64(t.Expires))
		if end.Sub(e.Now) > min(tokenNotice, micros(t.Expires-t.Time)/2) {
			continue
		}
		hash := fmt.Sprintf("%.16s", t.Hash)
		name := fmt.Sprintf("token %s of user %s", hash, abridge(t.User))
		title := name + " expires soon"
		why := "The cluster will then reject the programs that use it."
		if !end.After(e.Now) {
			title = name + " has expired"
			why = "The cluster rejects the programs that use it."
		}
		e.add(Finding{
			Key: key("token", t.Hash), Severity: Warning, Title: title, What: title + ", on " + end.UTC().Format(time.DateOnly), Why: why,
			Actions: steps(run("if it is in use, replace the content of its file with a new one", createLike(t)), run("", fmt.Sprintf("localsnap token revoke %s", quote.Argument(hash)))),
		})
	}
}

// checkSuspendedAccess reports the tokens and shares that wait for their acceptance after a restore of the metadata.
func checkSuspendedAccess(e *examination) {
	if e.Watch == nil || e.Watch.SuspendedTokens+e.Watch.SuspendedShares == 0 {
		return
	}

	e.add(Finding{
		Key: key("suspended-access", ""), Severity: Problem, Title: "the restored tokens and shares are suspended",
		What: fmt.Sprintf("the restore of the metadata has suspended %s and %s",
			english.Plural(e.Watch.SuspendedTokens, "token", ""), english.Plural(e.Watch.SuspendedShares, "share", "")),
		Why:     "Some may have been revoked after the backup. The programs and disks that use the tokens wait, and the guests cannot create clones.",
		Actions: acceptAccess,
	})
}

var acceptAccess = steps(
	hand("with an administrator's certificate or a server's admin socket, repeat each token revoke, user disable and snapshot unshare that is newer than the backup; include the users with certificates"),
	run("then review and accept the remaining tokens and shares", "localsnap cluster accept-access"),
)

// createLike returns the command that creates a token with the rights and the lifetime of t.
func createLike(t client.Token) string {
	const day = 24 * time.Hour
	days := int(micros(t.Expires-t.Time).Round(day) / day)
	command := fmt.Sprintf("localsnap token create %s --expires %dd", quote.Argument(t.User), days)
	if t.Name != "" {
		command += " --name=" + quote.Argument(t.Name)
	}
	if t.Data {
		command += " --data"
	}
	if t.Admin {
		command += " --admin"
	}
	if t.ReadOnly {
		command += " --read-only"
	}
	return command
}
