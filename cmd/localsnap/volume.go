package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"strconv"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/bytesize"
)

type volumeCmd struct {
	access `embed:""`

	Create    volumeCreate    `cmd:"" help:"Create a thin-provisioned volume that reads as zeros."`
	List      volumeList      `cmd:"" help:"List the volumes and subdirectories in a directory."`
	Show      volumeShow      `cmd:"" help:"Show a volume or directory."`
	Space     volumeSpace     `cmd:"" help:"Show the space used by a volume and each of its snapshots."`
	Extend    volumeExtend    `cmd:"" help:"Increase the size of a volume."`
	Limit     volumeLimit     `cmd:"" help:"Limit the IOPS and bandwidth of a volume."`
	Rename    volumeRename    `cmd:"" help:"Change the path of a volume."`
	Move      volumeMove      `cmd:"" help:"Move a volume to another pool while it is in use."`
	Chown     volumeChown     `cmd:"" help:"Give a volume or directory to another user."`
	Protect   volumeProtect   `cmd:"" help:"Keep a volume and its scheduled snapshots from being deleted."`
	Unprotect volumeUnprotect `cmd:"" help:"End the protection of a volume." example:"/db"`
	Delete    volumeDelete    `cmd:"" help:"Move a volume to /RecycleBin, or delete an empty directory."`
	Restore   volumeRestore   `cmd:"" help:"Restore a deleted volume from /RecycleBin."`
	Rescue    volumeRescue    `cmd:"" help:"Allow reading a volume or snapshot that a restore of the metadata has affected."`
	Manifests volumeManifests `cmd:"" help:"Print the PersistentVolumes with which Kubernetes claims get their volumes back."`
	Import    volumeImport    `cmd:"" help:"Create a volume from a raw, qcow2, vmdk, vhd, vhdx or OVA image."`
	Export    volumeExport    `cmd:"" help:"Write a volume or snapshot to an image file."`
	Mkdir     volumeMkdir     `cmd:"" help:"Create a directory."`
}

type volumeCreate struct {
	Path        string     `arg:"" help:"Volume path, such as /vol or /team/vol. The parent directory must exist."`
	Size        volumeSize `arg:"" help:"Size, such as 10G, 2.2G or a byte count. It is rounded up to whole GiB."`
	Exact       bool       `help:"Round the size up only to a multiple of 4 KiB, and to at least 64 KiB."`
	Encrypt     bool       `help:"Require a key to attach the volume. The first attach encrypts it with LUKS2. The volume gets another 16 MiB for the header."`
	StripeUnit  uint64     `placeholder:"BYTES" help:"Stripe data across chunks in units of this size. Requires --stripe-count."`
	StripeCount uint64     `placeholder:"N" help:"Number of chunks per stripe, at most 64."`
	Poolset     string     `aliases:"pool" placeholder:"NAME" help:"Pool that stores the data. Alias: --pool. Default: the pool named default."`
}

func (*volumeCreate) Help() string {
	return "For example:\n\n  localsnap volume create /vol 10G\n  sudo localsnap attach --fs ext4 --mount /mnt/vol /vol"
}

func (c *volumeCreate) Run(ctx context.Context, a *access) error {
	if c.Path != "" && !path.IsAbs(c.Path) {
		size := strings.ReplaceAll(bytesize.Text(c.Size.round(c.Exact, io.Discard)), " ", "")
		return fmt.Errorf("the path of a volume begins with a slash, so nothing was created. Did you mean:\n  localsnap volume create %s %s", argument("/"+c.Path), argument(size))
	}
	_, err := a.volume(ctx, c.Path)
	if err := missing(c.Path, err); err != nil {
		return err
	}
	size := c.Size.round(c.Exact, a.err)
	err = tell(ctx, a, a.api.CreateFile, client.CreateFileRequest{User: a.User, File: c.Path, Bytes: client.WithHeader(size, c.Encrypt), Encrypted: c.Encrypt,
		StripeUnit: c.StripeUnit, StripeCount: c.StripeCount, PoolSet: c.Poolset})
	if c.Poolset != "" && client.Refused(err, client.NotExist) {
		if _, failed := a.directory(ctx, path.Dir(c.Path), window{Limit: 1}); failed == nil {
			return advise(err, c.Path) // the pool does not exist
		}
	}
	if err != nil {
		return unmade(err, c.Path)
	}
	a.warnAboutSpace(ctx, c.Path, 0)
	return a.sayVolume(ctx, c.Path, "created %s, %s", c.Path, bytesize.Text(size))
}

// unmade adds advice to an error from creating the path at. NotExist can only refer to
// the parent directory.
func unmade(err error, at string) error {
	if client.Refused(err, client.NotExist) {
		return fmt.Errorf("%w; create it first: localsnap volume mkdir -p %s", err, argument(path.Dir(at)))
	}
	return err
}

// sayVolume prints a one-line result or, with --json, the volume's current state.
func (a *access) sayVolume(ctx context.Context, path, format string, args ...any) error {
	var info client.FileInfo
	if a.JSON {
		var err error
		if info, err = a.volume(ctx, path); err != nil {
			return err
		}
	}
	return a.say(info, format, args...)
}

// volume returns the volume or directory at path.
func (a *access) volume(ctx context.Context, path string) (client.FileInfo, error) {
	reply, err := get(ctx, a, a.api.ListFile, client.ListFileRequest{User: a.User, File: path})
	if err != nil {
		return client.FileInfo{}, advise(err, path)
	}
	if len(reply.FileInfos) != 1 {
		return client.FileInfo{}, fmt.Errorf("the server returned %d files for path %s", len(reply.FileInfos), path)
	}
	return reply.FileInfos[0], nil
}

type volumeList struct {
	Directory string `arg:"" default:"/" help:"Directory to list. Deleted volumes are in /RecycleBin. Default: ${default}."`
	Recursive bool   `short:"r" help:"Also list all subdirectories, except /RecycleBin."`
	Label     string `placeholder:"TEXT" help:"List your volumes that have this label instead, in all directories except /RecycleBin."`
	ForUsers  string `placeholder:"PATTERN" help:"List the volumes of all users that match a pattern such as 't-*' instead, with their sources. Only for those users' manager, or an administrator. With --label, list only those that have the label."`
	window
}

func (c *volumeList) Validate() error {
	switch {
	case c.Directory == "/":
	case c.Label != "":
		return errors.New("--label searches all directories: omit the directory")
	case c.ForUsers != "":
		return errors.New("--for-users searches all directories: omit the directory")
	}
	return nil
}

func (*volumeList) Help() string {
	return "Lists your own entries and the directories that lead to them. Administrators and root see all entries. For example, in a script:\n\n" +
		"  localsnap volume list -r --json | jq -r '.[].File'"
}

func (c *volumeList) Run(ctx context.Context, a *access) error {
	if c.ForUsers != "" {
		return c.listTenants(ctx, a)
	}

	list, of := a.directory, c.Directory
	if c.Label != "" {
		list, of = a.labeled, c.Label
	} else if c.Recursive {
		list = a.tree
	}
	files, err := list(ctx, of, c.window)
	if err != nil {
		return err
	}
	a.noteTenants(ctx)
	return a.show(files, func(w io.Writer) error {
		defer a.explainRisks(files...)
		return printVolumes(w, files)
	})
}

// explainRisks prints each reason for which one of files is at risk. It keeps them out of the table, which programs read.
func (a *access) explainRisks(files ...client.FileInfo) {
	explained := map[string]bool{"": true}
	for _, f := range files {
		if !explained[f.Risk] {
			explained[f.Risk] = true
			fmt.Fprintf(a.err, "at-risk: %s, so the loss of one machine can block the volume\n", plain(f.Risk))
		}
	}
}

func (a *access) directory(ctx context.Context, path string, w window) ([]client.FileInfo, error) {
	return collect(w, func(p client.Page) ([]client.FileInfo, error) {
		reply, err := get(ctx, a, a.api.ListFile, client.ListFileRequest{User: a.User, Dir: path, Page: p})
		return reply.FileInfos, err
	})
}

func (a *access) labeled(ctx context.Context, label string, w window) ([]client.FileInfo, error) {
	return collect(w, func(p client.Page) ([]client.FileInfo, error) {
		reply, err := get(ctx, a, a.api.ListLabeled, client.ListLabeledRequest{User: a.User, Label: label, Page: p})
		return reply.FileInfos, err
	})
}

// tree is like directory, but includes the entries of subdirectories.
func (a *access) tree(ctx context.Context, path string, w window) ([]client.FileInfo, error) {
	return within(w, client.Walk(path, func(dir string, p client.Page) ([]client.FileInfo, error) {
		reply, err := get(ctx, a, a.api.ListFile, client.ListFileRequest{User: a.User, Dir: dir, Page: p})
		return reply.FileInfos, err
	}))
}

type volumeExtend struct {
	Path  string `arg:"" help:"Volume path."`
	Size  growth `arg:"" help:"New size, such as 20G, or an increment, such as +10G. It is rounded up to whole GiB."`
	Exact bool   `help:"Round up only to a multiple of 4 KiB."`
}

func (*volumeExtend) Help() string {
	return "Existing snapshots keep their size. An NBD client sees the new size after it reconnects. To grow an attached disk and its " +
		"file system, repeat localsnap attach. For example:\n\n  localsnap volume extend /vol +10G"
}

func (c *volumeExtend) Run(ctx context.Context, a *access) error {
	before, err := a.volume(ctx, c.Path)
	if err != nil {
		return err
	}
	size := c.Size.from(before.Usable(), c.Exact, a.err)
	err = tell(ctx, a, a.api.Extend, client.ExtendRequest{User: a.User, File: c.Path, Bytes: client.WithHeader(size, before.Encrypted)})
	if err != nil {
		return advise(err, c.Path)
	}
	if size == before.Usable() {
		return a.sayVolume(ctx, c.Path, "%s already has %s, so nothing was changed", c.Path, bytesize.Text(size))
	}
	a.warnAboutSpace(ctx, c.Path, before.FileLength)
	return a.sayVolume(ctx, c.Path, "extended %s to %s", c.Path, bytesize.Text(size))
}

type volumeRename struct {
	Path string `arg:"" help:"Current path."`
	New  string `arg:"" help:"New path, which must not exist."`
}

func (*volumeRename) Help() string { return "For example:\n\n  localsnap volume rename /vol /team/vol" }

func (c *volumeRename) Run(ctx context.Context, a *access) error {
	err := tell(ctx, a, a.api.Rename, client.RenameRequest{User: a.User, File: c.Path, Destination: c.New})
	if err != nil {
		return advise(err, c.Path)
	}
	a.noteExpiry(ctx, c.New)
	return a.sayVolume(ctx, c.New, "renamed %s to %s", c.Path, c.New)
}

type volumeDelete struct {
	Path   string `arg:"" help:"Volume or empty directory. A volume in /RecycleBin is deleted permanently."`
	Now    bool   `aliases:"permanent" help:"Bypass /RecycleBin: delete the volume permanently and start freeing its space. Alias: --permanent."`
	Force  bool   `help:"Do not ask before a permanent deletion destroys its clones in /RecycleBin."`
	Images bool   `help:"Also delete the images of an image volume. A restore from /RecycleBin brings the newest one back."`
	ID     string `placeholder:"ID" help:"Delete only the volume with this ID, which clone create --json prints."`
}

func (*volumeDelete) Help() string {
	return "A deleted volume can be restored until its retention period ends. A volume that has snapshots or is in use cannot be deleted. " +
		"With --images, an image volume's images are no obstacle, unless one has a clone or a user's hold. " +
		"For example:\n\n  localsnap volume delete /vol\n  localsnap volume delete /ci/cache --images"
}

func (c *volumeDelete) Run(ctx context.Context, a *access) error {
	// DeleteFile is idempotent, so look the path up first to catch a typo.
	info, err := a.volume(ctx, c.Path)
	if err != nil {
		return err
	}
	if c.ID != "" && c.ID != info.ID {
		return fmt.Errorf("%s does not have the ID %.64q, so nothing was deleted", c.Path, c.ID)
	}
	if err := c.confirm(ctx, a, info); err != nil {
		return err
	}
	kept, err := c.remove(ctx, a, info)
	keepsImages := info.Image != nil && !c.Images
	if keepsImages && client.Refused(err, client.UnderSnapshot) {
		return fmt.Errorf("%w; to delete the volume with its images: localsnap volume delete %s --images", err, argument(c.Path))
	}
	if err != nil {
		return advise(err, c.Path)
	}
	type deleted struct {
		File  string
		Trash string `json:",omitempty"` // path in the recycle bin
	}
	switch {
	case info.Type != client.Volume:
		return a.say(deleted{File: c.Path}, "deleted %s", c.Path)
	case kept == "":
		return a.say(deleted{File: c.Path}, "deleted %s\nits space is being freed in the background", c.Path)
	}

	var undoLimits string
	switch {
	case info.Image == nil:
	case info.Image.Doubtful:
		undoLimits = "\nthe undo brings back no shares"
	case info.Image.Newest != "":
		undoLimits = "\nthe undo brings back only the newest image, and no shares"
	}
	return a.say(deleted{c.Path, kept}, "deleted %s; to undo: localsnap volume restore %s%s\nits space returns %s; to free it now: localsnap volume delete %[2]s",
		c.Path, argument(kept), undoLimits, a.purgeTime(ctx, kept))
}

// confirm calls confirmPurge for a volume, unless the deletion leaves its clones in /RecycleBin restorable.
func (c *volumeDelete) confirm(ctx context.Context, a *access, info client.FileInfo) error {
	if info.Type != client.Volume {
		return nil
	}

	permanent := c.Now || info.Private || path.Dir(info.File) == fsm.RecycleBin
	if !permanent {
		caller, err := get(ctx, a, a.api.GetCaller, client.CallerRequest{})
		if err == nil && caller.KeepsDeletedClones() {
			return nil
		}
	}
	return a.confirmPurge(ctx, c.Path, c.Force)
}

// remove deletes a volume or directory, and returns its path in the recycle bin if it is there now.
func (c *volumeDelete) remove(ctx context.Context, a *access, info client.FileInfo) (kept string, err error) {
	request := client.DeleteFileRequest{User: a.User, File: c.Path, ID: info.ID, Permanent: c.Now && info.ID != "", Images: c.Images}
	err = tell(ctx, a, a.api.DeleteFile, request)
	if err != nil || request.Permanent {
		return "", err
	}

	return a.trashed(ctx, info)
}

// purgeTime says when a volume that has just entered the recycle bin will be purged.
func (a *access) purgeTime(ctx context.Context, kept string) string {
	reply, err := get(ctx, a, a.api.GetSpace, client.SpaceRequest{User: a.User, File: kept})
	if err != nil || reply.Retention == 0 { // the deletion has succeeded regardless
		return "when its retention period ends"
	}
	return fmt.Sprint("in ", interval(reply.Retention))
}

// trashed returns the recycle bin path of a deleted volume, or "" if it is not there. That
// path combines the volume's old name with the number at the start of its ID.
func (a *access) trashed(ctx context.Context, deleted client.FileInfo) (string, error) {
	if deleted.Type != client.Volume {
		return "", nil
	}
	number, _, _ := strings.Cut(deleted.ID, "-")
	id, err := strconv.ParseUint(number, 10, 64)
	if err != nil {
		return "", fmt.Errorf("the ID of %s: %w", deleted.File, err)
	}
	kept := path.Join(fsm.RecycleBin, fsm.TrashName(path.Base(deleted.File), chunk.VolumeID(id)))
	reply, err := get(ctx, a, a.api.ListFile, client.ListFileRequest{User: a.User, File: kept})
	if client.Refused(err, client.NotExist) {
		return "", nil
	}
	if err != nil || len(reply.FileInfos) != 1 || reply.FileInfos[0].ID != deleted.ID {
		return "", err
	}
	return kept, nil
}

type volumeMkdir struct {
	Path    string `arg:"" help:"Directory path."`
	Parents bool   `short:"p" help:"Also create missing parent directories."`
}

func (*volumeMkdir) Help() string { return "For example:\n\n  localsnap volume mkdir -p /team/ci" }

func (c *volumeMkdir) Run(ctx context.Context, a *access) error {
	_, absent := a.volume(ctx, c.Path)
	if errors.Is(absent, errUnreachable) {
		return absent
	}
	if err := c.create(ctx, a, c.Path); err != nil {
		return unmade(err, c.Path)
	}
	if absent == nil {
		return a.sayVolume(ctx, c.Path, "directory %s already exists", c.Path)
	}
	return a.sayVolume(ctx, c.Path, "created %s", c.Path)
}

// create tries dir before its parents, so that an invalid path creates nothing and existing parents
// may belong to other users.
func (c *volumeMkdir) create(ctx context.Context, a *access, dir string) error {
	request := client.CreateDirRequest{User: a.User, File: dir}
	err := tell(ctx, a, a.api.CreateDir, request)
	if parent := path.Dir(dir); c.Parents && parent != dir && client.Refused(err, client.NotExist) {
		if err = c.create(ctx, a, parent); err == nil {
			err = tell(ctx, a, a.api.CreateDir, request)
		}
	}
	return err
}
