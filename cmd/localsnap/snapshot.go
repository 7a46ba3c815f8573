package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/disk"
)

type snapshotCmd struct {
	access `embed:""`

	Create   snapshotCreate   `cmd:"" help:"Take a snapshot of a volume, also while it is in use."`
	List     snapshotList     `cmd:"" help:"List the snapshots of a volume, or all that you made."`
	Show     snapshotShow     `cmd:"" help:"Show one snapshot."`
	Diff     snapshotDiff     `cmd:"" help:"Show what has changed between two snapshots, or since one."`
	Rollback snapshotRollback `cmd:"" help:"Make a volume's content that of a snapshot."`
	Delete   snapshotDelete   `cmd:"" help:"Delete a snapshot. Its space is freed in the background."`
}

type snapshotCreate struct {
	Snapshots []snapshotName `arg:"" name:"snapshot" help:"VOLUME@NAME, as in /vol@monday. Several are taken at one moment."`
	diskState `embed:""`
}

func (*snapshotCreate) Help() string {
	return "It takes milliseconds, however large the volume is. If the volume is mounted here, all that was written is in it. For example:\n\n  localsnap snapshot create /vol@monday\n  nbdcopy nbd://127.0.0.1:10809//vol@monday monday.raw\n\n" +
		"Snapshots of several volumes fit together: none has what an application wrote after something that another one lacks. For example:\n\n" +
		"  localsnap snapshot create /db@monday /log@monday"
}

func (c *snapshotCreate) Run(ctx context.Context, a *access) error {
	for _, name := range c.Snapshots {
		_, err := a.snapshot(ctx, name)
		if err := missing(name.String(), err); err != nil {
			return err
		}
	}
	if len(c.Snapshots) > 1 {
		return c.together(ctx, a)
	}
	name := c.Snapshots[0]
	err := c.machine(a).Frozen(ctx, name.file, func() error {
		_, err := get(ctx, a, a.api.CreateSnapshot, client.CreateSnapshotRequest{User: a.User, File: name.file, Name: name.name})
		return err
	})
	if err != nil {
		return advise(err, name.file)
	}
	var s client.Snapshot
	if a.JSON {
		if s, err = a.snapshot(ctx, name); err != nil {
			return err
		}
	}
	return a.say(s, "made %v", name)
}

func (c *snapshotCreate) machine(a *access) *disk.Machine {
	return &disk.Machine{API: a.api, User: a.User, Dir: c.State, Timeout: a.Timeout, Log: newLog(a.err, slog.LevelInfo)}
}

// together takes snapshots of several volumes at one moment, while those that are mounted here are
// frozen.
func (c *snapshotCreate) together(ctx context.Context, a *access) error {
	request := client.CreateSnapshotsRequest{User: a.User}
	var made client.SnapshotsReply
	take := func() (err error) {
		made, err = get(ctx, a, a.api.CreateSnapshots, request)
		return err
	}
	var volumes []string
	for _, name := range c.Snapshots {
		request.Snapshot = append(request.Snapshot, name.String())
		volumes = append(volumes, name.file)
	}
	// Frozen locks the disk. Taking each lock once, in sorted order, prevents deadlock.
	slices.Sort(volumes)
	for _, volume := range slices.Compact(volumes) {
		inner := take
		take = func() error { return c.machine(a).Frozen(ctx, volume, inner) }
	}
	if err := take(); err != nil {
		return advise(err, c.Snapshots[0].file)
	}
	return a.say(made.Snapshots, "made %s", strings.Join(request.Snapshot, " "))
}

// snapshot returns the snapshot of a name.
func (a *access) snapshot(ctx context.Context, name snapshotName) (client.Snapshot, error) {
	reply, err := get(ctx, a, a.api.GetFileSnapshotInfo, client.SnapshotInfoRequest{User: a.User, File: name.file, Name: name.name})
	if err != nil {
		return client.Snapshot{}, advise(err, name.String())
	}
	if len(reply.Snapshots) != 1 {
		return client.Snapshot{}, fmt.Errorf("the server lists %d snapshots as %v", len(reply.Snapshots), name)
	}
	return reply.Snapshots[0], nil
}

type snapshotList struct {
	Volume string `arg:"" optional:"" help:"Whose snapshots. Default: all that you made."`
	All    bool   `help:"Those of all users."`
	window
}

func (*snapshotList) Help() string {
	return "With a volume you see also those that its schedule made. For example:\n\n  localsnap snapshot list /vol\n  localsnap snapshot list --all --json"
}

func (c *snapshotList) Run(ctx context.Context, a *access) error {
	list, err := collect(c.window, func(p client.Page) ([]client.Snapshot, error) {
		if c.All {
			reply, err := get(ctx, a, a.api.GetFileSnapshotList, client.SnapshotListRequest{File: c.Volume, Made: true, Page: p})
			return reply.Snapshots, err
		}
		reply, err := get(ctx, a, a.api.GetFileSnapshotInfo, client.SnapshotInfoRequest{User: a.User, File: c.Volume, Made: true, Page: p})
		return reply.Snapshots, err
	})
	if err != nil {
		return advise(err, c.Volume)
	}
	return a.show(list, func(w io.Writer) error { return printSnapshots(w, list) })
}

type snapshotShow struct {
	Snapshot snapshotName `arg:"" help:"VOLUME@NAME."`
}

func (*snapshotShow) Help() string { return "For example:\n\n  localsnap snapshot show /vol@monday" }

func (c *snapshotShow) Run(ctx context.Context, a *access) error {
	s, err := a.snapshot(ctx, c.Snapshot)
	if err != nil {
		return err
	}
	return a.show(s, func(w io.Writer) error { return printSnapshots(w, []client.Snapshot{s}) })
}

type snapshotRollback struct {
	Snapshot snapshotName `arg:"" help:"VOLUME@NAME."`
	Undo     bool         `default:"true" negatable:"" help:"Keep what the volume holds now as a snapshot, for a day or as long as the servers are set to. --no-undo frees its space at once."`
}

func (*snapshotRollback) Help() string {
	return `What the volume holds now stays for a day as a snapshot, which the command names, so that you can go back to it.
Later snapshots stay, too. The volume must not be in use. For example:

  localsnap snapshot rollback /vol@monday`
}

func (c *snapshotRollback) Run(ctx context.Context, a *access) error {
	request := client.RecoverRequest{User: a.User, File: c.Snapshot.file, Name: c.Snapshot.name}
	if !c.Undo {
		request.Undo = new(uint64)
	}
	id, err := get(ctx, a, a.api.Recover, request)
	if err != nil {
		return advise(err, c.Snapshot.file)
	}
	t, err := a.task(ctx, id)
	if err != nil {
		return err
	}
	undo := ""
	if t.Undo != "" {
		undo = "; to undo it: localsnap snapshot rollback " + argument(c.Snapshot.file+"@"+t.Undo)
	}
	return a.say(t, "rolled %s back to %v%s", c.Snapshot.file, c.Snapshot, undo)
}

type snapshotDelete struct {
	Snapshot snapshotName `arg:"" help:"VOLUME@NAME."`
	Held     bool         `help:"Also if somebody holds it, such as a backup that needs it."`
	Force    bool         `help:"Do not ask before destroying its clones in /RecycleBin."`
	waiting
}

func (*snapshotDelete) Help() string {
	return `Flatten or delete the snapshot's clones first. Its clones in /RecycleBin are destroyed with it and can no longer be restored: the command
names them and asks for confirmation. Without a terminal it prints a warning and proceeds. For example:

  localsnap snapshot delete /vol@monday --wait`
}

func (c *snapshotDelete) Run(ctx context.Context, a *access) error {
	s, err := a.snapshot(ctx, c.Snapshot)
	if err != nil {
		return err
	}
	if len(s.Holds) > 0 && !c.Held {
		return fmt.Errorf("%v is held for %s: --held deletes it all the same", c.Snapshot, owners(s.Holds))
	}
	if err := a.confirmPurge(ctx, c.Snapshot.file, c.Snapshot.name, c.Force); err != nil {
		return err
	}
	err = tell(ctx, a, a.api.DeleteSnapshot, client.DeleteSnapshotRequest{User: a.User, File: c.Snapshot.file, Name: c.Snapshot.name, Held: c.Held})
	if err != nil {
		return advise(err, c.Snapshot.String())
	}
	if c.Wait {
		err := a.follow(ctx, fmt.Sprintf("deletion of %v", c.Snapshot), "snapshot list "+c.Snapshot.file, func(ctx context.Context) (int, bool, error) {
			s, err := a.snapshot(ctx, c.Snapshot)
			if client.Refused(err, client.NotExist) {
				return 100, true, nil
			}
			return s.Progress, false, err
		})
		if err != nil {
			return err
		}
	}
	return a.say(struct{ File, Name string }{c.Snapshot.file, c.Snapshot.name}, "deleted %v", c.Snapshot)
}
