package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/mover"
)

type volumeMove struct {
	imageTransfer `embed:""`
	filling       `embed:""`

	Path   string `arg:"" help:"Volume path."`
	Pool   string `placeholder:"NAME" help:"Destination pool. The volume's own pool spreads it over drives that were added after its creation."`
	NoWait bool   `help:"Return once the move has begun. localsnap status shows its progress."`
	Cancel bool   `help:"End an unfinished move, and delete its copy."`
	Adopt  bool   `help:"After localsnap cluster restore: find the data of a volume that was moved after the metadata backup."`
}

func (*volumeMove) Help() string {
	return `The volume stays in use, and its writer pauses for less than 5s at the end. It keeps its path, ID, snapshots and settings, and its next backup is incremental.
A node copies the data, so the move continues if this terminal closes. Ctrl-C stops the move: repeat the command to resume it. If no node has both a
metadata server and a gateway, this command copies the data itself. Only administrators can move volumes. For example:

  localsnap volume move /db --pool fast`
}

func (c *volumeMove) Validate() error {
	switch {
	case c.Cancel && (c.Adopt || c.Pool != ""):
		return errors.New("--cancel takes neither --pool nor --adopt")
	case (c.Fill || c.NoWait) && (c.Cancel || c.Adopt):
		return errors.New("--fill and --no-wait do not apply to --cancel or --adopt")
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
	begun, err := get(ctx, a, a.api.QueueMove, client.QueueMoveRequest{File: c.Path, Pool: c.Pool, Fill: c.Fill})
	noNode := client.Refused(err, client.NotSupported)
	switch {
	case noNode && c.NoWait:
		return fmt.Errorf("%w; nothing was done: repeat the command without --no-wait", err)
	case noNode:
		return c.copyHere(ctx, a)
	case err != nil:
		return err
	case begun.Target == 0:
		return c.report(ctx, a, mover.Result{}, nil)
	}
	for _, text := range mover.Caveats(c.Path, c.Pool, begun) {
		a.noteBesideProgress(text)
	}
	if c.NoWait {
		a.noteExpiry(ctx, c.Path)
		return a.sayVolume(ctx, c.Path, "a node moves %s to pool %s; for its progress, run: localsnap status", c.Path, c.Pool)
	}
	f := &mover.Follower{API: a.api, Target: begun.Target, Patience: c.Patience, Note: a.noteBesideProgress}
	var result mover.Result
	err = showProgress(a.err, "move of "+c.Path, f.Progress, func() (err error) {
		result, err = f.Wait(ctx)
		return err
	})
	return c.report(context.WithoutCancel(ctx), a, result, err)
}

// copyHere runs the move in this process.
func (c *volumeMove) copyHere(ctx context.Context, a *access) error {
	cluster, err := c.cluster(ctx, a, c.Path)
	if err != nil {
		return err
	}
	hangups := make(chan os.Signal, 1) // never read: the move outlives its terminal
	signal.Notify(hangups, syscall.SIGHUP, syscall.SIGPIPE)
	defer signal.Stop(hangups)
	m := &mover.Mover{
		API: a.api, Patience: c.Patience, Note: a.noteBesideProgress, Fill: c.Fill,
		Open: func(ctx context.Context, export string) (nbd.Device, error) { return cluster.Gateway.Open(ctx, export) },
	}
	var result mover.Result
	err = showProgress(a.err, "move of "+c.Path, m.Progress, func() (err error) {
		result, err = m.Run(ctx, c.Path, c.Pool)
		return err
	})
	m.Stop(ctx, err)
	return c.report(ctx, a, result, err)
}

// noteBesideProgress prints a note in place of the progress bar.
func (a *access) noteBesideProgress(text string) {
	if isTerminal(a.err) {
		fmt.Fprint(a.err, "\r\x1b[K")
	}
	fmt.Fprintf(a.err, "note: %s\n", plain(text))
}

// report prints the result of a move, or returns its error.
func (c *volumeMove) report(ctx context.Context, a *access, result mover.Result, err error) error {
	if err != nil {
		return c.advise(commandError{a.command, err})
	}
	if !result.Moved {
		return a.sayVolume(ctx, c.Path, "%s is already in pool %s", c.Path, c.Pool)
	}
	defer a.noteBesideProgress("earlier metadata backups do not know of this move, so make a new one: localsnap cluster backup FILE")
	a.noteExpiry(ctx, c.Path)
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
