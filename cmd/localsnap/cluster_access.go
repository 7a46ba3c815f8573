package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
)

type clusterAcceptAccess struct {
	Yes bool `help:"Do not ask. Without a terminal, the command only lists unless this is set."`
}

func (*clusterAcceptAccess) Help() string {
	return `localsnap cluster restore suspends all tokens and shares, because it cannot know which were revoked after the backup.
This command lists them, and asks before it makes them work again. It needs a server's admin socket, an administrator's
certificate, or an administrator's token that is newer than the restore. For example:

  localsnap cluster accept-access --socket /var/lib/localsnap/server/admin.sock`
}

// repeatRevocations is the advice that precedes the acceptance.
const repeatRevocations = `First repeat each revocation that is newer than the backup, with localsnap token revoke, user disable, snapshot unshare and node revoke.
That includes users with certificates, which are not suspended: a user that was disabled after the backup has access now.`

var errNotAccepted = errors.New("nothing was accepted: repeat the later revocations, and then add --yes")

func (c *clusterAcceptAccess) Run(ctx context.Context, a *access) error {
	a.api.FailIfSuspended = true // the wait would be for this very command
	suspended, err := get(ctx, a, a.api.ListRestoredAccess, client.RestoredAccessRequest{})
	if err != nil {
		return err
	}
	result := struct {
		Tokens    []client.Token
		Snapshots []client.Snapshot
	}{suspended.Tokens, suspended.Snapshots}
	count := english.Plural(len(result.Tokens), "token", "") + " and " + english.Plural(len(result.Snapshots), "share", "")

	outcome := "no token or share is suspended"
	if len(result.Tokens)+len(result.Snapshots) > 0 {
		if err := printSuspended(a.err, suspended); err != nil {
			return err
		}
		fmt.Fprintln(a.err, repeatRevocations)
		if err := c.confirm(ctx, a, "Accept "+count+"?"); err != nil {
			return err
		}
		outcome = "accepted " + count
	}

	// An empty list omits the expired tokens, which are suspended too.
	if err := tell(ctx, a, a.api.AcceptRestoredAccess, client.RestoredAccessRequest{}); err != nil {
		return err
	}
	return a.say(result, "%s", outcome)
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
