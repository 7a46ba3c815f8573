package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

type snapshotShare struct {
	Snapshot snapshotName `arg:"" help:"VOLUME@NAME."`
	With     []string     `placeholder:"USER" help:"Users to add to the share."`
	All      bool         `help:"Share the snapshot with all users."`
}

func (*snapshotShare) Help() string {
	return `The users can list and clone this snapshot, and nothing else of its volume. Their clones keep its space in use, and block a move or deletion of the volume.
An owner's token needs --data. For example:

  localsnap snapshot share /golden@v2 --with ci,web`
}

func (c *snapshotShare) Validate() error {
	if named := len(c.With) > 0; named == c.All {
		return errors.New("give either --with or --all")
	}
	return nil
}

func (c *snapshotShare) Run(ctx context.Context, a *access) error {
	request := client.ShareSnapshotRequest{User: a.User, File: c.Snapshot.file, Name: c.Snapshot.name, With: c.With, All: c.All}
	if err := tell(ctx, a, a.api.ShareSnapshot, request); err != nil {
		return advise(err, c.Snapshot.String())
	}

	if slices.Contains(c.With, "all") {
		fmt.Fprintln(a.err, "warning: --with all names one user; to share with all users, use --all")
	}
	return a.sayShare(ctx, c.Snapshot)
}

type snapshotUnshare struct {
	Snapshot snapshotName `arg:"" help:"VOLUME@NAME."`
	With     []string     `placeholder:"USER" help:"Users to remove from the share. Default: all."`
}

func (c *snapshotUnshare) Run(ctx context.Context, a *access) error {
	if err := c.checkGuests(ctx, a); err != nil {
		return err
	}

	request := client.UnshareSnapshotRequest{User: a.User, File: c.Snapshot.file, Name: c.Snapshot.name, With: c.With}
	if err := tell(ctx, a, a.api.UnshareSnapshot, request); err != nil {
		return advise(err, c.Snapshot.String())
	}
	return a.sayShare(ctx, c.Snapshot)
}

// checkGuests returns an error if --with names a user that is no guest. That name is probably misspelled, and the
// meant user would keep the share.
func (c *snapshotUnshare) checkGuests(ctx context.Context, a *access) error {
	if len(c.With) == 0 {
		return nil
	}
	s, err := a.snapshot(ctx, c.Snapshot)
	if err != nil {
		return err
	}

	isOwner := a.User == s.User || a.User == fsm.Root
	if !isOwner || s.SharedWithAll { // the server explains its refusal
		return nil
	}
	for _, user := range c.With {
		if !slices.Contains(s.SharedWith, user) {
			return fmt.Errorf("%v has no guest %s, so nothing was changed: it is %s", c.Snapshot, word(user), plain(shareText(s, len(s.SharedWith))))
		}
	}
	return nil
}

// sayShare prints all users that can clone a snapshot now.
func (a *access) sayShare(ctx context.Context, name snapshotName) error {
	s, err := a.snapshot(ctx, name)
	if err != nil {
		return err
	}
	return a.say(s, "%v is %s", name, shareText(s, len(s.SharedWith)))
}

// shareText describes the share of a snapshot. It only counts the users if they are more than maxNames.
func shareText(s client.Snapshot, maxNames int) string {
	if s.ShareSuspended {
		return guestsText(s, maxNames) + " (suspended)"
	}
	return guestsText(s, maxNames)
}

// guestsText is shareText without the suspension.
func guestsText(s client.Snapshot, maxNames int) string {
	switch {
	case !s.Shared():
		return "not shared"
	case s.SharedWithAll:
		return "shared with all users"
	case len(s.SharedWith) > maxNames:
		return "shared with " + english.Plural(len(s.SharedWith), "user", "")
	}
	return "shared with " + strings.Join(s.SharedWith, ", ")
}

// noteGuestClones counts the clones that other users have through shares. It also names those in /RecycleBin
// that the reply contains, because an administrator must find them to free the volume.
func (a *access) noteGuestClones(clones client.FilesReply) {
	guests := clones.GuestClones
	if guests.Total() == 0 {
		return
	}

	fmt.Fprintf(a.err, "through shares, other users have %s, and %d more in %s\n", english.Plural(guests.Live, "clone", ""), guests.Deleted, client.RecycleBin)
	for _, clone := range clones.Deleted {
		if clone.FromShare {
			fmt.Fprintln(a.err, " ", plain(clone.File))
		}
	}
}
