package main

import (
	"context"
	"errors"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

type volumeChown struct {
	Owner string `arg:"" help:"The new owner."`
	Path  string `arg:"" help:"Volume or directory path."`
}

func (*volumeChown) Help() string {
	return `Only administrators can change owners. A volume's snapshots go with it; its clones and the entries of a directory do not. The volume must not be in
use. The new owner's quota is not checked. For example:

  localsnap volume chown ann /db`
}

// Validate catches swapped arguments, because every other volume command takes the path first.
func (c *volumeChown) Validate() error {
	if strings.HasPrefix(c.Owner, "/") {
		return errors.New("the owner comes first, then the path")
	}
	if fsm.CheckNoPattern(c.Owner) != nil { // only the cluster knows whether such a user exists
		return nil
	}
	return fsm.CheckNewUser(c.Owner)
}

func (c *volumeChown) Run(ctx context.Context, a *access) error {
	root := *a
	root.User = fsm.Root
	before, _ := root.volume(ctx, c.Path) // only for the message; ChangeOwner reports any error
	if err := tell(ctx, a, a.api.ChangeOwner, client.ChangeOwnerRequest{File: c.Path, Owner: c.Owner}); err != nil {
		return advise(err, c.Path)
	}
	a.User = c.Owner // the caller's own user may no longer see it
	a.noteExpiry(ctx, c.Path)
	left := ""
	if before.Group != "" && before.User != c.Owner {
		left = ", and has left group " + before.Group
	}
	return a.sayVolume(ctx, c.Path, "%s now belongs to %s%s", c.Path, c.Owner, left)
}
