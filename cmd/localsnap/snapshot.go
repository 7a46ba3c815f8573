package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
)

type snapshotCmd struct {
	access `embed:""`

	Create   snapshotCreate   `cmd:"" help:"Take a snapshot of a volume, even while it is in use."`
	List     snapshotList     `cmd:"" help:"List the snapshots of a volume, or all of your snapshots."`
	Show     snapshotShow     `cmd:"" help:"Show one snapshot."`
	Diff     snapshotDiff     `cmd:"" help:"List the byte ranges that changed between two snapshots, or since one."`
	Rollback snapshotRollback `cmd:"" help:"Roll a volume back to a snapshot."`
	Share    snapshotShare    `cmd:"" help:"Let other users clone a snapshot."`
	Unshare  snapshotUnshare  `cmd:"" help:"End a share. Existing clones stay." example:"/golden@v2 --with web"`
	Delete   snapshotDelete   `cmd:"" help:"Delete a snapshot. Its space is freed in the background."`
}

type snapshotCreate struct {
	Snapshots []snapshotName `arg:"" name:"snapshot" help:"VOLUME@NAME, such as /vol@monday. Several snapshots are taken at one point in time."`
	diskState `embed:""`
}

func (*snapshotCreate) Help() string {
	return "A snapshot takes milliseconds regardless of the volume's size. If the volume is mounted on this machine, its file system is flushed and frozen first. For example:\n\n  localsnap snapshot create /vol@monday\n  localsnap volume export /vol@monday monday.raw\n\n" +
		"Snapshots of several volumes are crash-consistent with each other: if one contains a write, the others contain all writes acknowledged before it was sent. For example:\n\n" +
		"  localsnap snapshot create /db@monday /log@monday"
}

func (c *snapshotCreate) Run(ctx context.Context, a *access) error {
	for _, name := range c.Snapshots {
		if err := a.checkUnusedName(ctx, name); err != nil {
			return err
		}
	}
	if len(c.Snapshots) > 1 {
		return c.together(ctx, a)
	}
	name := c.Snapshots[0]
	err := c.local(a).Frozen(ctx, name.file, func() error {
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
	return a.say(s, "created %v", name)
}

// together snapshots several volumes at one point in time. It freezes those mounted on this machine.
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
	if err := c.frozen(ctx, a, volumes, take); err != nil {
		return advise(err, c.Snapshots[0].file)
	}
	return a.say(made.Snapshots, "created %s", english.WordSeries(request.Snapshot, "and"))
}

// frozen calls take while those of the volumes that are mounted on this machine are frozen.
func (d diskState) frozen(ctx context.Context, a *access, volumes []string, take func() error) error {
	// Frozen locks the disk. Taking each lock once, in sorted order, prevents deadlock.
	for _, volume := range slices.Compact(slices.Sorted(slices.Values(volumes))) {
		inner := take
		take = func() error { return d.local(a).Frozen(ctx, volume, inner) }
	}
	return take()
}

// checkUnusedName returns an error if a snapshot has the name. A deleted snapshot does not count: the leader waits
// for its purge, and refuses the request only if that takes too long.
func (a *access) checkUnusedName(ctx context.Context, name snapshotName) error {
	s, err := a.snapshot(ctx, name)
	if s.Status == client.SnapshotDeleting {
		return nil
	}
	return missing(name.String(), err)
}

// snapshot looks up a snapshot by name.
func (a *access) snapshot(ctx context.Context, name snapshotName) (client.Snapshot, error) {
	reply, err := get(ctx, a, a.api.GetFileSnapshotInfo, client.SnapshotInfoRequest{User: a.User, File: name.file, Name: name.name})
	if err != nil {
		return client.Snapshot{}, advise(err, name.String())
	}
	if len(reply.Snapshots) != 1 {
		return client.Snapshot{}, fmt.Errorf("the server returned %d snapshots named %v, want 1", len(reply.Snapshots), name)
	}
	return reply.Snapshots[0], nil
}

type snapshotList struct {
	Volume string `arg:"" optional:"" help:"Volume whose snapshots to list. Default: all of your volumes."`
	All    bool   `help:"List the snapshots of all users."`
	Shared bool   `help:"List the snapshots that are shared by you or with you."`
	window
}

func (c *snapshotList) Validate() error {
	if c.Shared && (c.All || c.Volume != "") {
		return errors.New("--shared excludes a volume and --all: to list the shares of all users, add --user root")
	}
	return nil
}

func (*snapshotList) Help() string {
	return "With a volume, the list includes snapshots created by schedules, rollbacks and backups. For example:\n\n  localsnap snapshot list /vol\n  localsnap snapshot list --all --json"
}

func (c *snapshotList) Run(ctx context.Context, a *access) error {
	list, err := collect(c.window, func(p client.Page) ([]client.Snapshot, error) {
		if c.Shared {
			reply, err := get(ctx, a, a.api.ListShares, client.ListSharesRequest{User: a.User, Page: p})
			return reply.Snapshots, err
		}
		if c.All {
			reply, err := get(ctx, a, a.api.GetFileSnapshotList, client.SnapshotListRequest{File: c.Volume, Made: c.Volume != "", Page: p})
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
	Undo     bool         `default:"true" negatable:"" help:"Retain the current content as a snapshot, for one day unless the servers are configured otherwise. --no-undo frees its space immediately."`
}

func (*snapshotRollback) Help() string {
	return `The current content is retained for one day as a snapshot, and the command prints how to return to it.
Later snapshots are retained too. The volume must not be in use. For example:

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
	undo := a.undoNote(ctx, snapshotName{file: c.Snapshot.file, name: t.Undo})
	others := a.groupNote(ctx, c.Snapshot.file, ", but not the other volumes of group ")
	return a.say(t, "rolled %s back to %v%s%s", c.Snapshot.file, c.Snapshot, others, undo)
}

// undoNote says how to get at the content that a rollback has retained. It is empty if the snapshot has no name.
func (a *access) undoNote(ctx context.Context, retained snapshotName) string {
	if retained.name == "" {
		return ""
	}

	name := retained.file + "@" + retained.name
	if n, err := a.snapshot(ctx, retained); err == nil && n.Status == client.SnapshotError {
		return "; to read the previous content: localsnap volume rescue " + argument(name)
	}
	return "; to undo it: localsnap snapshot rollback " + argument(name)
}

type snapshotDelete struct {
	Snapshot snapshotName `arg:"" help:"VOLUME@NAME."`
	Held     bool         `help:"Delete the snapshot even if it is held, for example by a backup."`
	Deferred bool         `help:"Delete the snapshot even if it has clones. Its name is free at once, and its data stays until the last clone is purged or flattened."`
	Force    bool         `help:"Destroy its clones in /RecycleBin too, so that its space is freed now."`
	waiting
}

func (*snapshotDelete) Help() string {
	return `Flatten or delete the snapshot's clones first, or use --deferred. Its clones in /RecycleBin stay restorable: the snapshot's name is
free at once, and its data stays until they are purged. For example:

  localsnap snapshot delete /vol@monday --wait`
}

func (c *snapshotDelete) Run(ctx context.Context, a *access) error {
	s, err := a.snapshot(ctx, c.Snapshot)
	if err != nil {
		return err
	}

	// A backup's hold does not block the deferred deletion of an image, so the leader checks the holds of such a deletion.
	held := len(s.Holds) > 0 && !c.Held
	if held && !c.Deferred {
		return fmt.Errorf("%v is held for %s: use --held to delete it anyway", c.Snapshot, owners(s.Holds))
	}
	deferred, err := c.mustDefer(ctx, a)
	if err != nil {
		return advise(err, c.Snapshot.String())
	}

	err = tell(ctx, a, a.api.DeleteSnapshot, client.DeleteSnapshotRequest{User: a.User, UUID: s.UUID, Held: c.Held, Deferred: deferred})
	if held && client.Refused(err, client.SnapshotInUse) {
		return fmt.Errorf("%w; --held overrides the holds", err)
	}
	if err != nil {
		return advise(err, c.Snapshot.String())
	}
	if c.Wait {
		err := a.follow(ctx, fmt.Sprintf("deletion of %v", c.Snapshot), "snapshot list "+argument(c.Snapshot.file), func(ctx context.Context) (int, bool, error) {
			named, err := a.snapshot(ctx, c.Snapshot)
			nameReused := err == nil && named.UUID != s.UUID
			if nameReused || client.Refused(err, client.NotExist) {
				return 100, true, nil
			}
			return named.Progress, false, err
		})
		if err != nil {
			return err
		}
	}
	return a.say(struct{ File, Name string }{c.Snapshot.file, c.Snapshot.name}, "deleted %v", c.Snapshot)
}

// mustDefer reports whether the snapshot's data must stay for its clones. An immediate deletion would destroy those in
// /RecycleBin, although volume delete has offered their undo.
func (c *snapshotDelete) mustDefer(ctx context.Context, a *access) (bool, error) {
	if c.Deferred {
		return true, nil
	}
	clones, err := get(ctx, a, a.api.Children, client.ChildrenRequest{User: a.User, File: c.Snapshot.file, Name: c.Snapshot.name})
	if err != nil {
		return false, err
	}

	live := len(clones.FileInfos) + clones.GuestClones.Live
	protects := !c.Force && len(clones.FileInfos)+len(clones.Deleted) > 0
	switch {
	case protects && live > 0: // the leader would refuse too, unless those clones are deleted before the request arrives
		detail := fmt.Sprintf("%v has %s not flattened", c.Snapshot, english.Plural(live, "clone that is", "clones that are"))
		return false, commandError{a.command, &client.Error{Code: client.SnapshotInUse, Message: client.SnapshotInUse.Message(), Detail: detail}}
	case live == 0 && clones.GuestClones.Deleted > 0:
		fmt.Fprintf(a.err, "the space of %s stays in use until other users' clones have left /RecycleBin\n", plain(c.Snapshot.String()))
	case protects:
		fmt.Fprintf(a.err, "the space of %s stays in use until its clones have left /RecycleBin, where they can still be restored\n", plain(c.Snapshot.String()))
	default:
		a.warnOfPurge(c.Snapshot.String(), clones)
	}
	return protects, nil
}
