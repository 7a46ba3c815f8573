package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/transfer"
	"github.com/localsnap/localsnap/internal/bytesize"
)

type groupCmd struct {
	access `embed:""`

	Add      groupAdd      `cmd:"" help:"Add volumes to a group, which is created if necessary."`
	Remove   groupRemove   `cmd:"" help:"Remove volumes from their group."`
	List     groupList     `cmd:"" help:"List groups and their volumes."`
	Snapshot groupSnapshot `cmd:"" help:"Snapshot all volumes of a group at one instant."`
	Rollback groupRollback `cmd:"" help:"Roll all volumes of a group back to one instant."`
	Restore  groupRestore  `cmd:"" help:"Restore the backups of a group from one instant to new volumes."`
}

func (*groupCmd) Help() string {
	return "A group holds up to 64 volumes of one owner, such as the data and the log of a database. Schedules, backups, restores and failovers treat them as one. See docs/protect/groups.md."
}

type groupAdd struct {
	Group   string   `arg:"" help:"Name of the group, without / and @."`
	Volumes []string `arg:"" name:"volume" help:"Volume paths."`
}

func (*groupAdd) Help() string {
	return "All volumes of a group have the same schedule. If only the group or only a new member has one, both get it. For example:\n\n  localsnap group add pg /db /log"
}

// Validate catches a missing name, because most commands take a path first.
func (c *groupAdd) Validate() error {
	if c.Group == "" || c.Group[0] == '/' {
		return errors.New("the name of the group comes first, then the volumes")
	}
	return nil
}

func (c *groupAdd) Run(ctx context.Context, a *access) error {
	files, err := a.volumes(ctx, c.Volumes)
	if err != nil {
		return err
	}
	for _, f := range files {
		switch {
		case f.User != files[0].User:
			return fmt.Errorf("%s belongs to %s, and %s to %s: a group has one owner", files[0].File, files[0].User, f.File, f.User)
		case f.Group != "" && f.Group != c.Group:
			return fmt.Errorf("%s is in group %s: first run localsnap group remove %s", f.File, f.Group, argument(f.File))
		}
	}
	for _, f := range files {
		if err := tell(ctx, a, a.api.GroupFile, client.GroupFileRequest{User: a.User, File: f.File, Group: c.Group}); err != nil {
			return advise(err, f.File)
		}
	}
	members, err := a.groups(ctx, files[0].File, window{})
	if err != nil {
		return err
	}
	return a.showGroups(members)
}

// volumes looks up several volumes.
func (a *access) volumes(ctx context.Context, paths []string) (files []client.FileInfo, err error) {
	for _, at := range paths {
		f, err := a.volume(ctx, at)
		if err != nil {
			return nil, err
		}
		if f.Type != client.Volume {
			return nil, fmt.Errorf("%s is a directory: name its volumes", at)
		}
		files = append(files, f)
	}
	return files, nil
}

// groups returns the members of a volume's group, or of all groups if volume is empty.
func (a *access) groups(ctx context.Context, volume string, w window) ([]client.FileInfo, error) {
	return collect(w, func(p client.Page) ([]client.FileInfo, error) {
		reply, err := get(ctx, a, a.api.GetGroups, client.GroupsRequest{User: a.User, File: volume, Page: p})
		return reply.FileInfos, err
	})
}

func (a *access) showGroups(members []client.FileInfo) error {
	return a.show(members, func(w io.Writer) error {
		return table(w, "GROUP\tOWNER\tVOLUME\tSCHEDULE", len(members), func(i int) row {
			f := members[i]
			return row{f.Group, f.User, f.File, scheduleText(f.Schedule)}
		})
	})
}

type groupRemove struct {
	Volumes []string `arg:"" name:"volume" help:"Volume paths."`
}

func (*groupRemove) Help() string {
	return "A volume keeps its schedule, snapshots and backups. A group ends with its last volume. For example:\n\n  localsnap group remove /log"
}

func (c *groupRemove) Run(ctx context.Context, a *access) error {
	files, err := a.volumes(ctx, c.Volumes)
	if err != nil {
		return err
	}
	for i, f := range files {
		if err := tell(ctx, a, a.api.GroupFile, client.GroupFileRequest{User: a.User, File: f.File}); err != nil {
			return advise(err, f.File)
		}
		files[i].Group = ""
	}
	return a.say(files, "%s %s in no group now", english.WordSeries(c.Volumes, "and"), english.PluralWord(len(c.Volumes), "is", "are"))
}

type groupList struct{ window }

func (*groupList) Help() string {
	return "Administrators see the groups of all users. For example:\n\n  localsnap group list"
}

func (c *groupList) Run(ctx context.Context, a *access) error {
	members, err := a.groups(ctx, "", c.window)
	if err != nil {
		return err
	}
	return a.showGroups(members)
}

// setName is GROUP@NAME, where the path of a member can stand for the group.
type setName struct{ group, name string }

func (s *setName) UnmarshalText(text []byte) error {
	i := strings.LastIndexByte(string(text), '@')
	if i <= 0 || i == len(text)-1 {
		return fmt.Errorf("invalid name %q: use GROUP@NAME, such as pg@monday", text)
	}
	*s = setName{string(text[:i]), string(text[i+1:])}
	return nil
}

// members returns the paths of the group's volumes, of which there is at least one.
func (s setName) members(ctx context.Context, a *access) (paths []string, err error) {
	volume := ""
	if path.IsAbs(s.group) {
		volume = s.group
	}
	files, err := a.groups(ctx, volume, window{})
	if err != nil {
		return nil, advise(err, volume)
	}
	files = slices.DeleteFunc(files, func(f client.FileInfo) bool { return volume == "" && f.Group != s.group })
	if len(files) == 0 {
		return nil, fmt.Errorf("%s is neither a group nor a volume in one: see localsnap group list", s.group)
	}
	for _, f := range files {
		if f.User != files[0].User {
			return nil, fmt.Errorf("%s and %s both have a group %s: name one of its volumes instead, as in %s", files[0].User, f.User, s.group, argument(f.File+"@"+s.name))
		}
		paths = append(paths, f.File)
	}
	return paths, nil
}

type groupSnapshot struct {
	Snapshot  setName `arg:"" help:"GROUP@NAME. The path of any member can stand for the group."`
	diskState `embed:""`
}

func (*groupSnapshot) Help() string {
	return "Each volume gets a snapshot with that name. File systems that are mounted on this machine are flushed and frozen first. For example:\n\n  localsnap group snapshot pg@monday"
}

func (c *groupSnapshot) Run(ctx context.Context, a *access) error {
	members, err := c.Snapshot.members(ctx, a)
	if err != nil {
		return err
	}
	for _, volume := range members {
		name := snapshotName{volume, c.Snapshot.name}
		if err := a.checkUnusedName(ctx, name); err != nil {
			return err
		}
	}
	var made client.SnapshotsReply
	err = c.frozen(ctx, a, members, func() (err error) {
		made, err = get(ctx, a, a.api.SnapshotGroup, client.SnapshotGroupRequest{User: a.User, File: members[0], Name: c.Snapshot.name})
		return err
	})
	if err != nil {
		return advise(err, members[0])
	}
	var names []string
	for _, s := range made.Snapshots {
		names = append(names, s.File+"@"+s.Name)
	}
	return a.say(made.Snapshots, "created %s", english.WordSeries(names, "and"))
}

type groupRollback struct {
	Snapshot setName `arg:"" help:"GROUP@NAME. The path of any member can stand for the group."`
	Undo     bool    `default:"true" negatable:"" help:"Retain the current content as snapshots, as snapshot rollback does. --no-undo frees its space immediately."`
}

func (*groupRollback) Help() string {
	return `Either all volumes are rolled back, or none. They must not be in use, and their snapshots must be from one instant, as those of a schedule or of group snapshot are.
For example:

  localsnap group rollback pg@monday`
}

func (c *groupRollback) Run(ctx context.Context, a *access) error {
	members, err := c.Snapshot.members(ctx, a)
	if err != nil {
		return err
	}
	request := client.RecoverGroupRequest{User: a.User, File: members[0], Name: c.Snapshot.name}
	if !c.Undo {
		request.Undo = new(uint64)
	}
	reply, err := get(ctx, a, a.api.RecoverGroup, request)
	if err != nil {
		return advise(err, members[0])
	}
	undo := ""
	if reply.Undo != "" {
		undo = "; to undo it: localsnap group rollback " + argument(c.Snapshot.group+"@"+reply.Undo)
	}
	done := struct {
		Volumes    []string
		Name, Undo string
	}{members, c.Snapshot.name, reply.Undo}
	return a.say(done, "rolled %s back to %s%s", english.WordSeries(members, "and"), c.Snapshot.name, undo)
}

type groupRestore struct {
	Gateway    gatewayAddress `env:"LOCALSNAP_GATEWAY" placeholder:"PATH" help:"Gateway socket or HOST:PORT. Default: the socket of the installed gateway, or of localsnap dev (env ${env})."`
	repository `embed:""`
	filling    `embed:""`

	Place     string `arg:"" name:"repository" help:"A directory, or s3://BUCKET/FOLDER."`
	Backup    string `arg:"" atName:"" help:"A backup of any member, as VOLUME@TIME; see backup restore. Of several matches, the latest with a complete set is used."`
	Directory string `arg:"" help:"Directory of the new volumes. It is created if necessary."`
	Pool      string `placeholder:"NAME" help:"Pool of the new volumes. Default: the default pool."`
}

func (*groupRestore) Help() string {
	return `The new volumes keep their names, and form a new group. To resume an interrupted restore, repeat the command on the same machine. For example:

  localsnap group restore /mnt/backup /db@latest /restored`
}

func (c *groupRestore) Validate() error {
	if !path.IsAbs(c.Directory) {
		return fmt.Errorf("directory %q is not absolute", c.Directory)
	}
	return nil
}

func (c *groupRestore) Run(ctx context.Context, k *kong.Context, a *access) error {
	c.applyTimeout(k)
	if err := a.actAsRoot(ctx, c.Waiting, false); err != nil {
		return err
	}
	cluster, err := a.transfers(c.Gateway, c.repository)
	if err != nil {
		return err
	}
	cluster.Fill = c.Fill
	from, err := c.open(ctx, c.Place, nil, cluster.Log)
	if err != nil {
		return err
	}
	defer from.Close()

	found, err := cluster.Find(ctx, from, c.Backup)
	if err != nil {
		return err
	}
	var results []transfer.Result
	var done uint64
	err = c.work(ctx, a.err, "restore to "+c.Directory, func(w *backup.Work) (err error) {
		results, err = cluster.RestoreSet(ctx, found, from, path.Clean(c.Directory), c.Pool, w)
		_, done, _ = w.Progress()
		return err
	})
	return a.showResults(results, err, "; "+bytesize.About(done)+" processed")
}

// groupNote returns a remark that starts with prefix and names the group of a volume, or "" if it has none or
// cannot be looked up.
func (a *access) groupNote(ctx context.Context, volume, prefix string) string {
	f, err := a.volume(ctx, volume)
	if err != nil || f.Group == "" {
		return ""
	}
	return prefix + f.Group
}
