package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
)

// lossArgs holds the arguments of the commands that give up data.
type lossArgs struct {
	ID      []uint32 `arg:"" optional:"" help:"IDs of the chunkservers that are permanently lost or were rolled back, from localsnap chunkserver list."`
	Confirm bool     `help:"Apply the change, which cannot be undone. Without this flag, only list the affected volumes."`
}

type copysetAcceptLoss struct {
	lossArgs `embed:""`
	Volume   string `placeholder:"PATH" help:"Instead of IDs: replace the unreadable ranges of this volume with the older blocks that replicas retain."`
}

func (*copysetAcceptLoss) Help() string {
	return `In a pool with two replicas, I/O waits while the only current replica is down. If its disk is permanently lost, this
command continues from the stale replica, and all writes since that became stale are lost. Power off the lost
chunkserver first. In any pool, I/O also waits if the chunkservers with the current replicas run on older copies of their
directories. The command then continues from the newest replica, and the writes since that copy are lost. Clients of the
affected volumes are disconnected and must attach them again. For example:

  localsnap copyset accept-loss 1
  localsnap copyset accept-loss 1 --confirm

If a range is corrupt on all current replicas, its reads fail, and a replica that was stale retains its older blocks. With
--volume, the command lists those ranges, and --confirm makes the older blocks readable. Start all drives first, because
one that is down may have the current blocks. For example:

  localsnap copyset accept-loss --volume /vm/db --confirm`
}

func (c *copysetAcceptLoss) Validate() error {
	if (len(c.ID) > 0) == (c.Volume != "") {
		return errors.New("specify either the IDs of chunkservers or --volume")
	}
	return nil
}

func (c *copysetAcceptLoss) Run(ctx context.Context, a *access) error {
	if c.Volume != "" {
		return c.acceptOlderBlocks(ctx, a)
	}
	return c.accept(ctx, a, false)
}

func (c *copysetAcceptLoss) acceptOlderBlocks(ctx context.Context, a *access) error {
	reply, err := get(ctx, a, a.api.AcceptLoss, client.AcceptLossRequest{File: c.Volume, Confirm: c.Confirm})
	if err != nil {
		return err
	}
	ranges := append([]client.UnreadableRange{}, reply.Unreadable...)
	if len(ranges) == 0 && !reply.MoreUnreadable {
		return a.say(ranges, "no range of %s is known to be unreadable", c.Volume)
	}
	if err := a.show(ranges, func(w io.Writer) error { return printUnreadable(w, reply, c.Confirm) }); err != nil {
		return err
	}
	switch {
	case !reply.MoreUnreadable && !slices.ContainsFunc(ranges, func(r client.UnreadableRange) bool { return r.Retained }):
		return fmt.Errorf("no replica retains older blocks of %s: start any drive that is down, overwrite the ranges, or restore a backup", argument(c.Volume))
	case !c.Confirm:
		return errors.New("nothing was changed: start any drive that is down; to accept the older blocks, repeat the command with --confirm")
	}
	return nil
}

func printUnreadable(w io.Writer, reply client.LossReply, accepted bool) error {
	err := table(w, "OFFSET\tLENGTH\tOLDER BLOCKS", len(reply.Unreadable), func(i int) row {
		r, older := reply.Unreadable[i], "none"
		if r.Retained && accepted {
			older = "accepted"
		} else if r.Retained {
			older = "retained"
		}
		return row{r.Offset, r.Length, older}
	})
	if reply.MoreUnreadable {
		fmt.Fprintln(w, "The list is incomplete. The command applies to all ranges.")
	}
	if len(reply.Volumes) > 1 {
		fmt.Fprintln(w, "Clones may read these ranges too. The affected volumes are:")
		for _, v := range reply.Volumes {
			fmt.Fprintln(w, " ", plain(v.File))
		}
	}
	return err
}

type copysetRecreate struct {
	lossArgs `embed:""`
}

func (*copysetRecreate) Help() string {
	return `In a pool with one or two replicas, copysets that have no complete replica left block all I/O. This command recreates
them empty on other chunkservers, so that the pool can store new volumes. The lost parts of existing volumes return
I/O errors, never zeros. Delete those volumes, or copy what remains of them. For example:

  localsnap copyset recreate 4
  localsnap copyset recreate 4 --confirm`
}

func (c *copysetRecreate) Validate() error {
	if len(c.ID) == 0 {
		return errors.New("specify the IDs of the lost chunkservers")
	}
	return nil
}

func (c *copysetRecreate) Run(ctx context.Context, a *access) error { return c.accept(ctx, a, true) }

// errUnconfirmed means that a command only listed what it would do.
var errUnconfirmed = errors.New("nothing was changed: to give up this data, repeat the command with --confirm")

func (c *lossArgs) accept(ctx context.Context, a *access, recreate bool) error {
	request := client.AcceptLossRequest{Recreate: recreate, Confirm: c.Confirm}
	for _, id := range c.ID {
		request.ID = append(request.ID, fmt.Sprint(id))
	}
	reply, err := get(ctx, a, a.api.AcceptLoss, request)
	if err != nil {
		return err
	}
	loss := struct {
		Copysets []uint64
		Since    uint64
		Volumes  []client.AffectedVolume
	}{reply.Copysets, reply.Since, reply.Volumes}
	if err := a.show(loss, func(w io.Writer) error { return printLoss(w, request, reply) }); err != nil || c.Confirm {
		return err
	}
	return errUnconfirmed
}

func printLoss(w io.Writer, request client.AcceptLossRequest, reply client.LossReply) error {
	would, subject := "would ", english.Plural(len(reply.Copysets), "copyset", "")+" would continue"
	if request.Confirm {
		would, subject = "", english.Plural(len(reply.Copysets), "copyset continues", "copysets continue")
	}
	switch {
	case request.Recreate:
		fmt.Fprintf(w, "%s empty. Parts of the affected volumes %sreturn I/O errors.\n", subject, would)
	case reply.Since == 0:
		fmt.Fprintf(w, "%s from older copies. The affected volumes %slose writes made since those were taken.\n", subject, would)
	default:
		since := time.UnixMicro(int64(reply.Since)).UTC().Format("2006-01-02 15:04:05 UTC")
		fmt.Fprintf(w, "%s from stale replicas. The affected volumes %slose writes made since %s.\n", subject, would, since)
	}
	if len(reply.Volumes) == 0 {
		return nil
	}
	return table(w, "VOLUME\tUSER\tAFFECTED SNAPSHOTS", len(reply.Volumes), func(i int) row {
		v, snapshots := reply.Volumes[i], "-"
		if len(v.Snapshots) > 0 {
			snapshots = strings.Join(v.Snapshots, ", ")
		}
		return row{v.File, v.User, snapshots}
	})
}
