package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/phrase"
)

type clusterAcceptAccess struct {
	Yes bool `help:"Do not ask. Without a terminal, the command only lists unless this is set."`
}

func (*clusterAcceptAccess) Help() string {
	return `After a restore of the metadata, the cluster only serves reads, so you can still restore another source instead.
This command accepts the restore. The cluster then serves writes and changes, and permanently frees the data of the
snapshots that are newer than the restored metadata.

A restore also suspends all tokens and shares, because it cannot know which were revoked after the backup. The
acceptance makes them work again.

The command prints the time of the metadata's last change, and asks first. It lists the tokens and shares, the clones
that have lost their expiry, and the users whose deletion was canceled. It needs a server's admin socket, an
administrator's certificate, or an administrator's token that is newer than the restore. For example:

  localsnap cluster accept-access --socket /var/lib/localsnap/server/admin.sock`
}

// repeatRevocations is the advice that precedes the acceptance.
const repeatRevocations = `First repeat each revocation that is newer than the backup, with localsnap token revoke, user disable, snapshot unshare and node revoke.
That includes users with certificates, which are not suspended: a user that was disabled after the backup has access now.`

// stakes follows the time of the restored metadata's last change.
const stakes = `Once you accept the restore, the later snapshots and the clones that read from them are permanently lost.
If a backup or a server's directory may be newer, compare it with localsnap cluster restore SOURCE --dry-run, and restore it instead.`

// stillWaiting follows the stakes if copysets have not located their replicas.
const stillWaiting = `
%s for drives that may have the latest writes, and the acceptance does not end that wait.
Start those drives. If they are permanently lost, localsnap doctor prints the command that gives them up.
`

var errNotAccepted = errors.New("nothing was accepted: follow the steps above, and then add --yes")

// awaitsAcceptance reports whether the cluster has refused a request because its restore is not accepted.
func awaitsAcceptance(err error) bool {
	refused, ok := errors.AsType[*client.Error](err)
	return ok && refused.Code == client.Stopped && strings.Contains(refused.Detail, fsm.AcceptCommand)
}

func (c *clusterAcceptAccess) Run(ctx context.Context, a *access) error {
	a.api.FailIfSuspended = true // the wait would be for this very command
	waiting, err := get(ctx, a, a.api.ListRestoredAccess, client.RestoredAccessRequest{})
	if err != nil {
		return err
	}
	result := struct {
		Tokens     []client.Token
		Snapshots  []client.Snapshot
		Unaccepted *client.UnacceptedRestore `json:",omitempty"`
		Events     []client.Event            `json:",omitempty"`

		WaitingCopysets int `json:",omitempty"`
	}{waiting.Tokens, waiting.Snapshots, waiting.Unaccepted, waiting.Events, waiting.WaitingCopysets}

	outcome := "no restore waits, and no token or share is suspended"
	if subject := subjectOfAcceptance(waiting); subject != "" {
		if err := printSuspended(a.err, waiting); err != nil {
			return err
		}
		printRestoreEvents(a.err, waiting.Events)
		fmt.Fprintln(a.err, repeatRevocations)
		if restore := waiting.Unaccepted; restore != nil {
			fmt.Fprintf(a.err, "\n%s\n%s\n", lastChangeText(fsm.LastChange(*restore)), stakes)
		}
		if waiting.WaitingCopysets > 0 {
			fmt.Fprintf(a.err, stillWaiting, english.Plural(waiting.WaitingCopysets, "copyset waits", "copysets wait"))
		}
		if err := c.confirm(ctx, a, "Accept "+subject+"?"); err != nil {
			return err
		}
		outcome = "accepted " + subject
	}

	// An empty list omits the expired tokens, which are suspended too.
	if err := tell(ctx, a, a.api.AcceptRestoredAccess, client.RestoredAccessRequest{}); err != nil {
		return err
	}
	return a.say(result, "%s", outcome)
}

// subjectOfAcceptance names what waits for the acceptance. It returns "" if nothing does.
func subjectOfAcceptance(waiting client.RestoredAccessReply) string {
	var parts []string
	if tokens, shares := len(waiting.Tokens), len(waiting.Snapshots); tokens+shares > 0 {
		parts = append(parts, english.Plural(tokens, "token", ""), english.Plural(shares, "share", ""))
	}
	if waiting.Unaccepted != nil {
		parts = append(parts, "the restore")
	}
	return english.WordSeries(parts, "and")
}

// lastChangeText returns the sentence that says how recent restored metadata is.
func lastChangeText(last fsm.LastChange) string {
	return fmt.Sprintf("The last change of the restored metadata is from %s, at log entry %d.", phrase.TimeAndAge(last.Time, time.Now()), last.Entry)
}

func (c *clusterAcceptAccess) confirm(ctx context.Context, a *access, question string) error {
	switch {
	case c.Yes:
		return nil
	case isTerminal(os.Stdin) && isTerminal(a.err):
		return confirm(ctx, os.Stdin, a.err, question)
	}
	return errNotAccepted
}

func printSuspended(w io.Writer, suspended client.RestoredAccessReply) error {
	if len(suspended.Tokens) > 0 {
		fmt.Fprintln(w, "These tokens were valid at the time of the backup:")
		if err := printTokens(w, suspended.Tokens); err != nil {
			return err
		}
		fmt.Fprintln(w)
	}

	if len(suspended.Snapshots) > 0 {
		fmt.Fprintln(w, "These shares existed at the time of the backup:")
		for _, s := range suspended.Snapshots {
			fmt.Fprintf(w, "  %s of %s is %s\n", word(s.File+"@"+s.Name), word(s.User), plain(guestsText(s, len(s.SharedWith))))
		}
		fmt.Fprintln(w)
	}
	return nil
}

// printRestoreEvents prints the changes that the restore itself has made, each with the step that takes it back.
func printRestoreEvents(w io.Writer, events []client.Event) {
	if len(events) == 0 {
		return
	}

	fmt.Fprintln(w, "The restore has made these changes:")
	for _, e := range events {
		fmt.Fprintf(w, "  %s\n  -> after the acceptance, %s\n", plain(e.What), plain(e.Do))
	}
	fmt.Fprintln(w)
}
