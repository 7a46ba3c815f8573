package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/node/mover"
)

type volumeMove struct {
	imageTransfer `embed:""`
	filling       `embed:""`

	Path   string `arg:"" help:"Volume path."`
	Pool   string `placeholder:"NAME" help:"Destination pool. The volume's own pool spreads it over drives that were added after its creation."`
	Cancel bool   `help:"End an unfinished move, and delete its copy."`
	Adopt  bool   `help:"After localsnap cluster restore: find the data of a volume that was moved after the metadata backup."`
}

func (*volumeMove) Help() string {
	return `The volume stays in use, and its writer pauses for less than 5s at the end. It keeps its path, ID, snapshots and settings, and its next backup is incremental.
This command copies the data. If it is interrupted, repeat it on any node to resume. Only administrators can move volumes. For example:

  localsnap volume move /db --pool fast`
}

func (c *volumeMove) Validate() error {
	switch {
	case c.Cancel && (c.Adopt || c.Pool != ""):
		return errors.New("--cancel takes neither --pool nor --adopt")
	case c.Fill && (c.Cancel || c.Adopt):
		return errors.New("--fill does not apply to --cancel or --adopt")
	case !c.Cancel && !c.Adopt && c.Pool == "":
		return errors.New("name the destination with --pool")
	}
	return nil
}

func (c *volumeMove) Run(ctx context.Context, a *access) error {
	a.User = "root" // an administrator moves the volumes of all users
	switch {
	case c.Cancel:
		return c.cancel(ctx, a)
	case c.Adopt:
		return c.adopt(ctx, a)
	}
	cluster, err := c.cluster(ctx, a, c.Path)
	if err != nil {
		return err
	}
	note := func(text string) {
		if isTerminal(a.err) {
			fmt.Fprint(a.err, "\r\x1b[K") // the progress bar
		}
		fmt.Fprintf(a.err, "note: %s\n", plain(text))
	}
	m := &mover.Mover{
		API: a.api, Patience: c.Patience, Note: note, Fill: c.Fill,
		Open: func(ctx context.Context, export string) (nbd.Device, error) { return cluster.Gateway.Open(ctx, export) },
	}
	var result mover.Result
	err = showProgress(a.err, "move of "+c.Path, m.Progress, func() (err error) {
		result, err = m.Run(ctx, c.Path, c.Pool)
		return err
	})
	if err != nil {
		return c.advise(commandError{a.command, err})
	}
	if !result.Moved {
		return a.sayVolume(ctx, c.Path, "%s is already in pool %s", c.Path, c.Pool)
	}
	defer note("earlier metadata backups do not know of this move, so make a new one: localsnap cluster backup FILE")
	return a.sayVolume(ctx, c.Path, "moved %s to pool %s, with a pause of %v", c.Path, c.Pool, result.Pause.Round(time.Millisecond))
}

// advise appends the next step to the error of a move.
func (c *volumeMove) advise(err error) error {
	cancel := "localsnap volume move " + argument(c.Path) + " --cancel"
	switch {
	case errors.Is(err, mover.ErrDiffers):
		return fmt.Errorf("%w, and the volume is intact: delete the copy with %s, and report this as a bug", err, cancel)
	case errors.Is(err, mover.ErrUnfinished):
		return fmt.Errorf("%w: repeat the command to resume it, or run %s", err, cancel)
	case client.Refused(err, client.BadRequest):
		return fmt.Errorf("%w: upgrade all nodes first", err)
	}
	return err
}

// pending returns the volume's unfinished move, or the zero value.
func (c *volumeMove) pending(ctx context.Context, a *access) (client.VolumeMove, error) {
	found, err := get(ctx, a, a.api.ListPools, client.ListPoolsRequest{})
	if i := slices.IndexFunc(found.Moves, func(m client.VolumeMove) bool { return m.File == c.Path }); i >= 0 {
		return found.Moves[i], nil
	}
	return client.VolumeMove{}, err
}

func (c *volumeMove) cancel(ctx context.Context, a *access) error {
	move, err := c.pending(ctx, a)
	if err != nil {
		return err
	}
	if err := tell(ctx, a, a.api.CancelMove, client.CancelMoveRequest{File: c.Path}); err != nil {
		return err
	}
	if move.File == "" {
		return a.sayVolume(ctx, c.Path, "%s has no unfinished move", c.Path)
	}
	return a.sayVolume(ctx, c.Path, "canceled the move of %s to pool %s", c.Path, move.Pool)
}

func (c *volumeMove) adopt(ctx context.Context, a *access) error {
	move, err := c.pending(ctx, a)
	if err != nil {
		return err
	}
	if err := tell(ctx, a, a.api.AdoptMove, client.AdoptMoveRequest{File: c.Path, Pool: c.Pool}); err != nil {
		return err
	}
	if !move.Superseded {
		return a.sayVolume(ctx, c.Path, "no drive has reported a move of %s that the metadata lacks", c.Path)
	}
	return a.sayVolume(ctx, c.Path, "%s now uses its moved data", c.Path)
}
