package main

import (
	"cmp"
	"context"
	"fmt"

	"github.com/localsnap/localsnap/api/client"
)

type cloneReset struct {
	Path   string        `arg:"" help:"The clone."`
	Newest bool          `xor:"source" help:"Reset it to the newest image of its source's volume. For that volume's owner, any snapshot that a user has taken counts. For a guest, only shared ones do."`
	To     *snapshotName `xor:"source" placeholder:"VOLUME@SNAPSHOT" help:"Reset it to this snapshot. Default: the snapshot from which it was cloned."`
	ID     string        `placeholder:"ID" help:"Reset only the clone with this ID, which clone create --json prints. A repeated command then fails, and keeps the newer writes."`
}

func (*cloneReset) Help() string {
	return `In one step, the clone moves to /RecycleBin, and a new clone with another ID takes its path and its settings. The clone must be
detached, and have neither snapshots nor clones. To undo a reset, delete or rename the new clone, and restore the old one. For example:

  localsnap clone reset /pr-12
  localsnap clone reset /pr-12 --newest
  localsnap clone reset /pr-12 --to /golden@tuesday`
}

// resetResult is the output of clone reset.
type resetResult struct {
	File   string
	ID     string // of the new clone
	Source string `json:",omitempty"` // as PATH@NAME
	Trash  string `json:",omitempty"` // the path of the old clone in the recycle bin
}

func (c *cloneReset) Run(ctx context.Context, a *access) error {
	old, err := a.volume(ctx, c.Path)
	if err != nil {
		return err
	}
	if old.Type != client.Volume {
		return fmt.Errorf("%s is a directory, so it cannot be reset: name a clone", c.Path)
	}

	request := client.ResetCloneRequest{User: a.User, File: c.Path, ID: cmp.Or(c.ID, old.ID), Newest: c.Newest}
	if c.To != nil {
		request.To = c.To.String()
	}
	created, err := get(ctx, a, a.api.ResetClone, request)
	if err != nil {
		return advise(err, c.Path)
	}

	// The reset has succeeded, so a failed query only shortens the output. After an error, a script would reset the clone again.
	task, _ := a.task(ctx, created.UUID)
	kept, _ := a.trashed(ctx, old)
	result := resetResult{File: c.Path, ID: created.ID, Source: task.SrcName, Trash: kept}

	a.printExpiry(old)
	source := cmp.Or(result.Source, request.To, "its source")
	if kept == "" {
		return a.say(result, "reset %s to %s", c.Path, source)
	}
	return a.say(result, "reset %s to %s\nto undo: localsnap volume delete %s && localsnap volume restore %s", c.Path, source, argument(c.Path), argument(kept))
}
