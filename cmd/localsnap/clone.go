package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/localsnap/localsnap/api/client"
)

type cloneCmd struct {
	access `embed:""`

	Create  cloneCreate  `cmd:"" help:"Create a volume from a snapshot, or from the current content of a volume."`
	List    cloneList    `cmd:"" help:"List the clones that still read from a volume or snapshot."`
	Reset   cloneReset   `cmd:"" help:"Start a clone over from its source, or from another snapshot."`
	Flatten cloneFlatten `cmd:"" help:"Make a clone independent of its source, also while it is in use."`
	Expire  cloneExpire  `cmd:"" help:"Set, renew or remove the time at which a clone is deleted."`
}

type cloneCreate struct {
	Source      source   `arg:"" help:"A snapshot, as in /vol@monday, or a volume, as in /vol."`
	Destination string   `arg:"" help:"Path of the new volume."`
	Newest      bool     `help:"Clone the newest shared snapshot of the source volume, instead of its current content."`
	ReadOnly    bool     `help:"Create a read-only clone. The source must be a snapshot."`
	Flatten     bool     `help:"Start flattening the clone, which makes it independent of its source."`
	Poolset     string   `aliases:"pool" placeholder:"NAME" help:"Fail unless the source is in this pool. A clone is always in the pool of its source. Alias: --pool."`
	Label       string   `placeholder:"TEXT" help:"Give the clone a label, by which volume list --label finds it."`
	ExpiresIn   lifetime `placeholder:"DURATION" help:"Move the clone to /RecycleBin after this time, such as 2h. See clone expire."`
	Disposable  bool     `help:"Let the clone expire even if it is in use or has snapshots, and skip it in backups. Requires --expires-in."`

	Size  *volumeSize `placeholder:"SIZE" help:"Size of the clone, such as 20G. It is rounded up to whole GiB, and cannot be less than that of the source. Default: the size of the source."`
	Exact bool        `help:"Round --size up only to a multiple of 4 KiB."`
	Every interval    `placeholder:"DURATION" help:"Give the clone a snapshot schedule with this interval. With any of --every, --at and --keep, the others have the defaults of schedule set."`
	At    string      `placeholder:"HH:MM" help:"Give the clone a snapshot schedule with this time of day in UTC."`
	Keep  keepFlag    `placeholder:"PERIODS" help:"Give the clone a snapshot schedule with this retention policy, such as 24h,7d,4w."`

	waiting
	diskState `embed:""`
}

func (*cloneCreate) Help() string {
	return `Cloning takes milliseconds at any size, and the clone is usable immediately. Until it is flattened, it reads unmodified blocks
from its source. When run as root, the command first flushes a source volume that is attached here.
It creates the clone with its size and its schedule, or creates nothing. For example:

  localsnap clone create /vol@monday /copy
  localsnap clone create /golden@v1 /vm1 --size 20G --every 1d --keep 7d
  localsnap clone create /vol /twin --flatten --wait`
}

func (c *cloneCreate) Validate() error {
	switch {
	case c.Wait && !c.Flatten:
		return errors.New("--wait is for --flatten: a clone is usable immediately")
	case c.Disposable && c.ExpiresIn == 0:
		return errors.New("--disposable requires --expires-in")
	case c.Exact && c.Size == nil:
		return errors.New("--exact requires --size")
	case c.hasSchedule() && c.ExpiresIn != 0:
		return errors.New("a clone with a schedule does not expire: omit --expires-in, or omit --every, --at and --keep")
	case c.Newest && c.Source.name != "":
		return errors.New("--newest selects the snapshot: name only the volume")
	case c.ReadOnly && !c.ofSnapshot():
		return errors.New("--read-only is for clones of a snapshot")
	}
	return nil
}

func (c *cloneCreate) ofSnapshot() bool { return c.Newest || c.Source.name != "" }

func (c *cloneCreate) hasSchedule() bool { return c.Every != 0 || c.At != "" || c.Keep.String() != "" }

func (c *cloneCreate) Run(ctx context.Context, a *access) error {
	had, err := a.volume(ctx, c.Destination)
	if err == nil && c.Flatten && had.Status != client.FileDone { // an earlier command was interrupted
		return fmt.Errorf("%s already exists but is not flattened yet: continue with localsnap clone flatten %s --wait", c.Destination, argument(c.Destination))
	}
	if err := missing(c.Destination, err); err != nil {
		return err
	}
	created, err := c.clone(ctx, a)
	if err != nil {
		return advise(err, c.Source.String())
	}
	a.warnAboutSpace(ctx, c.Destination, 0)
	if c.ExpiresIn != 0 {
		a.noteExpiry(ctx, c.Destination)
	}
	if c.Flatten {
		if err := a.flatten(ctx, c.Destination, c.Wait); err != nil {
			return err
		}
	}

	task, err := a.task(ctx, created.UUID)
	if err != nil {
		return err
	}
	result := struct {
		client.TaskInfo
		ID string `json:",omitempty"` // of the volume
	}{task, created.ID}
	return a.say(result, "created %s as a clone of %v", c.Destination, cmp.Or(task.SrcName, c.Source.String()))
}

// clone creates the clone. A source volume that is attached here is flushed first.
func (c *cloneCreate) clone(ctx context.Context, a *access) (created client.CloneReply, err error) {
	request := client.CloneRequest{User: a.User, Destination: c.Destination, Poolset: c.Poolset, Label: c.Label, ExpiresIn: uint64(c.ExpiresIn), Disposable: c.Disposable}
	if c.hasSchedule() {
		s := (&scheduleSet{Every: c.Every, At: c.At, Keep: c.Keep}).settings(nil)
		request.Every, request.Keep, request.At = s.Every, s.Keep, s.At
	}
	if c.Size != nil {
		encrypted, err := c.sourceIsEncrypted(ctx, a)
		if err != nil {
			return created, err
		}
		request.Bytes = client.WithHeader(c.Size.round(c.Exact, a.err), encrypted)
	}

	if c.ofSnapshot() {
		request.File, request.Name, request.Readonly = c.Source.file, c.Source.name, c.ReadOnly
		request.Newest = c.Newest
		return get(ctx, a, a.api.CloneVolume, request)
	}

	request.Source, request.Lazy = c.Source.file, !c.Flatten
	err = c.local(a).Frozen(ctx, c.Source.file, func() (err error) {
		created, err = get(ctx, a, a.api.CloneVolume, request)
		return err
	})
	return created, err
}

// sourceIsEncrypted reports whether the clone will have a LUKS header, which --size does not include.
func (c *cloneCreate) sourceIsEncrypted(ctx context.Context, a *access) (bool, error) {
	if !c.ofSnapshot() {
		f, err := a.volume(ctx, c.Source.file)
		return f.Encrypted, err
	}

	snapshots, err := collect(window{}, func(p client.Page) ([]client.Snapshot, error) { // a guest cannot read the volume
		reply, err := get(ctx, a, a.api.GetFileSnapshotInfo, client.SnapshotInfoRequest{User: a.User, File: c.Source.file, Name: c.Source.name, Page: p})
		return reply.Snapshots, err
	})
	if err != nil {
		return false, err
	}

	for _, s := range slices.Backward(snapshots) {
		if shared := s.SharedWithAll || len(s.SharedWith) > 0; shared || !c.Newest {
			return s.Encrypted, nil
		}
	}
	return false, nil // the request for the clone reports that there is no source
}

// flatten starts flattening a clone, unless that is in progress. With wait it blocks until the
// clone is independent.
func (a *access) flatten(ctx context.Context, path string, wait bool) error {
	if err := tell(ctx, a, a.api.Flatten, client.FlattenRequest{User: a.User, File: path}); err != nil {
		return advise(err, path)
	}
	if !wait {
		return nil
	}
	return a.follow(ctx, "flattening of "+path, "volume show "+argument(path), func(ctx context.Context) (int, bool, error) {
		info, err := a.volume(ctx, path)
		if err == nil && info.Status == client.Unflattened {
			return 0, false, fmt.Errorf("the flatten of %s was canceled, because it could have changed data; an administrator finds the reason with: localsnap events", path)
		}
		return info.Progress, err == nil && info.Status == client.FileDone, err
	})
}

type cloneList struct {
	Of source `arg:"" help:"A volume, or one of its snapshots, as in /vol@monday."`
}

func (*cloneList) Help() string { return "For example:\n\n  localsnap clone list /vol" }

func (c *cloneList) Run(ctx context.Context, a *access) error {
	reply, err := get(ctx, a, a.api.Children, client.ChildrenRequest{User: a.User, File: c.Of.file, Name: c.Of.name})
	if err != nil {
		return advise(err, c.Of.String())
	}
	a.noteGuestClones(reply)
	a.noteTenants(ctx)
	return a.show(reply.FileInfos, func(w io.Writer) error { return printVolumes(w, reply.FileInfos) })
}

type cloneFlatten struct {
	Path string `arg:"" help:"The clone."`
	waiting
}

func (*cloneFlatten) Help() string { return "For example:\n\n  localsnap clone flatten /copy --wait" }

func (c *cloneFlatten) Run(ctx context.Context, a *access) error {
	if err := a.flatten(ctx, c.Path, c.Wait); err != nil {
		return err
	}
	info, err := a.volume(ctx, c.Path)
	if err != nil {
		return err
	}
	a.printExpiry(info)
	if info.Status == client.FileDone {
		return a.say(info, "%s is independent", c.Path)
	}
	return a.say(info, "%s is being flattened; see: localsnap volume show %s", c.Path, argument(c.Path))
}
