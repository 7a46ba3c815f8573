package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
)

type userDelete struct {
	Name string `arg:"" help:"The user."`
	Yes  bool   `help:"Do not ask."`

	CertificateOnly bool `help:"Accept a name that localsnap user list does not show, because the user has only a certificate."`
}

func (*userDelete) Help() string {
	return `First says what it will delete, and which disks it will stop. The user's access ends at once. Its volumes stay for the recycle time,
but at least an hour, and until then an administrator can undo the deletion with localsnap user enable. Other users' clones of its
snapshots are flattened. For example:

  localsnap user delete t-acme`
}

func (c *userDelete) Run(ctx context.Context, a *access) error {
	request := client.DeleteUserRequest{For: c.Name}
	effects, err := get(ctx, a, a.api.CheckDeleteUser, request)
	if err != nil {
		return err
	}
	u, known, err := a.findUser(ctx, c.Name)
	switch {
	case err != nil:
		return err
	case u.Deletion != "":
		return a.say(u, "%s is already being deleted, so nothing was changed", c.Name)
	case !known && !c.CertificateOnly:
		return errUnknownUser(c.Name, "deleted")
	}

	printDeleteEffects(a.err, u, effects)
	if a.isInteractive() && !c.Yes {
		if err := confirm(ctx, os.Stdin, a.err, "Delete "+word(c.Name)+"?"); err != nil {
			return err
		}
	}

	if err := tell(ctx, a, a.api.DeleteUser, request); err != nil {
		return err
	}
	u.Disabled, u.Deletion = true, client.DeletionPending
	return a.say(userWithDisks{u, effects.Disks}, "deleted %s; an administrator can undo that for %s: localsnap user enable %s",
		c.Name, time.Duration(effects.UndoTime)*time.Second, argument(c.Name))
}

func printDeleteEffects(w io.Writer, u client.UserSummary, effects client.CheckDeleteUserReply) {
	fmt.Fprintf(w, "This deletes %s with %s, %s and %s, and with its deleted volumes, directories, shares and quotas.\n", word(u.Name),
		english.Plural(u.Volumes, "volume", ""), english.Plural(effects.SnapshotCount, "snapshot", ""), english.Plural(u.Tokens, "token", ""))
	printDisks(w, "These disks are in use, and will stop:", effects.Disks)
}
