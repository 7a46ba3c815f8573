package page

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/bytesize"
)

// exactField accompanies the size of a volume.
var exactField = field{Name: "Exact", Label: "Exact size: round up only to a multiple of 4 KiB", Check: true}

var snapshotNameField = field{Name: "Name", Label: "Name", Hint: "Must be unique among the snapshots of a volume", now: today}

// today returns the default snapshot name: the current time in UTC.
func today() string { return time.Now().UTC().Format("2006-01-02-1504") }

// volumeActions holds the forms with which an owner manages a volume.
var volumeActions = map[string]action{
	"create": {
		Title: "Create a volume", Says: "The volume is usable immediately. It is thin-provisioned: it uses space only for data that is written.", done: "Volume created.",
		Fields: []field{
			{Name: "File", Label: "Path", Hint: "For example /vol, or /team/vol if the directory /team exists", Value: "/"},
			{Name: "Size", Label: "Size", Hint: "For example 10G or 1.5T. It is rounded up to whole GiB.", Value: "10G", size: true},
			exactField,
			{Name: "Pool", Label: "Pool"},
			{Name: "Owner", Label: "Owner", Hint: "The user who will own the volume", Admin: true},
		},
		prepare: offerPools,
		do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
			size, err := volumeSize(form)
			if err != nil {
				return "", err
			}
			file := form.Get("File")
			return volumePage(file), v.api.CreateFile(ctx, client.CreateFileRequest{User: cmp.Or(v.owner(form), v.user()), File: file, Bytes: size, PoolSet: form.Get("Pool")})
		},
	},
	"extend": {
		Title: "Extend", Says: "A volume can grow but not shrink. Connected clients see the new size when they reconnect. Snapshots keep their size.", done: "Volume extended.",
		Fields:  []field{{Name: "Size", Label: "New size", Hint: "For example 20G. It is rounded up to whole GiB.", size: true}, exactField},
		prepare: ifFlattening.prepare,
		do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
			size, err := volumeSize(form)
			if err != nil {
				return "", err
			}
			found, err := v.api.ListFile(ctx, client.ListFileRequest{User: v.user(), File: form.Get("File")})
			if err != nil {
				return "", err
			}
			size = client.WithHeader(size, len(found.FileInfos) == 1 && found.FileInfos[0].Encrypted)
			return volumePage(form.Get("File")), v.api.Extend(ctx, client.ExtendRequest{User: v.user(), File: form.Get("File"), Bytes: size})
		},
	},
	"snapshot": {
		Title: "Take a snapshot", Says: "The snapshot preserves the volume's current content while clients keep writing. Data that a mounted file system has not yet flushed is not included.", done: "Snapshot created.",
		Fields: []field{snapshotNameField},
		do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
			return volumePage(form.Get("File")), v.takeSnapshot(ctx, form.Get("File"), form.Get("Name"))
		},
	},
	"rename": {
		Title: "Rename", done: "Volume renamed.", pinned: true,
		Says:   "The volume keeps its snapshots, and its disks stay attached. Programs and NBD clients that use the old path need the new one.",
		Fields: []field{{Name: "Destination", Label: "New path", Hint: "Its directory must exist."}},
		prepare: func(_ context.Context, _ *visitor, form *actionView) error {
			form.field("Destination").Value = form.File
			return nil
		},
		do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
			request := client.RenameRequest{User: v.user(), File: form.Get("File"), Destination: form.Get("Destination")}
			return volumePage(request.Destination), v.api.Rename(ctx, request)
		},
	},
	"clone": {
		Title: "Clone", Says: "The clone is a new volume with the same content. It is usable immediately and uses space only for its own writes.", done: "Clone created.",
		Fields: []field{
			{Name: "Destination", Label: "Path of the new volume", Hint: "For example /copy"},
			cloneExpiryField(),
			{Name: "Flatten", Label: "Flatten the clone, so that it does not depend on its source", Check: true},
		},
		prepare: ifDataLost.prepare,
		do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
			seconds, err := chosenPeriod(form, "ExpiresIn")
			if err != nil {
				return "", err
			}
			request := client.CloneRequest{File: form.Get("File"), Name: form.Get("Name"), Destination: form.Get("Destination"), ExpiresIn: seconds}
			if request.Name == "" {
				request.File, request.Source, request.Lazy = "", form.Get("File"), true
			}
			source, err := v.volume(ctx, form.Get("File"))
			if err != nil {
				return "", err
			}
			request.User = source.User // the clone belongs to the source's owner
			if _, err := v.api.Clone(ctx, request); err != nil || form.Get("Flatten") == "" {
				return volumePage(request.Destination), err
			}
			return volumePage(request.Destination), v.api.Flatten(ctx, client.FlattenRequest{User: v.user(), File: request.Destination})
		},
	},
	"flatten": {
		Title: "Flatten", Says: "Flattening makes the clone independent of its parent snapshot, which can then be deleted. The clone stays usable in the meantime.", done: "Flattening started.",
		do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
			return volumePage(form.Get("File")), v.api.Flatten(ctx, client.FlattenRequest{User: v.user(), File: form.Get("File")})
		},
	},
	"rollback": {
		Title: "Roll back", Says: "The volume's content is replaced by this snapshot. The current content is retained as a snapshot, for one day by default.", Danger: true, done: "Volume rolled back.", pinned: true,
		prepare: ifInUse.prepare,
		do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
			_, err := v.api.Recover(ctx, client.RecoverRequest{User: v.user(), File: form.Get("File"), Name: form.Get("Name")})
			return volumePage(form.Get("File")), err
		},
	},
	"delete-snapshot": {
		Title: "Delete snapshot", Says: "The snapshot is deleted permanently. This cannot be undone.", Danger: true, done: "Snapshot deleted. Its space is freed in the background.",
		pinned: true, deletes: true,
		do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
			return volumePage(form.Get("File")), v.delete(ctx, postedTarget(form))
		},
	},
	"delete": {
		Title: "Delete", Danger: true, done: "Volume deleted.", pinned: true, deletes: true,
		prepare: func(_ context.Context, v *visitor, form *actionView) error {
			form.Says = v.recycling()
			return nil
		},
		do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
			return "/volumes", v.delete(ctx, postedTarget(form))
		},
	},
	"purge": {
		Title: "Delete permanently", Says: "The volume's data is destroyed. This cannot be undone.", Danger: true, done: "Volume permanently deleted.", pinned: true, deletes: true,
		do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
			return link("/volumes", "dir", client.RecycleBin), v.delete(ctx, postedTarget(form))
		},
	},
	"restore": {
		Title: "Restore", Says: "The deletion is undone, and the volume is usable at its original path.", done: "Volume restored.",
		prepare: ifPathTaken.prepare,
		do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
			return "/volumes", v.api.RestoreFile(ctx, client.RestoreFileRequest{User: v.user(), File: form.Get("File")})
		},
	},
	"share":           shareAction,
	"unshare":         unshareAction,
	"clone-shared":    cloneSharedAction,
	"schedule":        scheduleAction,
	"remove-schedule": removeScheduleAction,
	"reset":           resetAction,
	"expire":          expireAction,
	"remove-expiry":   removeExpiryAction,
	"end-draft":       endDraftAction,
	"expect-backup":   expectBackupAction,
}

// takeSnapshot creates a snapshot. It rejects an existing name, which the API accepts while the volume is unchanged.
// If a deleted snapshot still has the name, the leader waits for its purge.
func (v *visitor) takeSnapshot(ctx context.Context, file, name string) error {
	found, err := v.api.GetFileSnapshotInfo(ctx, client.SnapshotInfoRequest{User: v.user(), File: file, Name: name})
	if err != nil && !client.Refused(err, client.NotExist) {
		return err
	}
	taken := len(found.Snapshots) > 0 && found.Snapshots[0].Status != client.SnapshotDeleting
	if name != "" && taken {
		return &client.Error{Code: client.Exists, Detail: fmt.Sprintf("%s@%s already exists: choose another name", file, name)}
	}
	_, err = v.api.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: v.user(), File: file, Name: name})
	return err
}

// owner returns the user for whom an administrator creates a volume, or "".
func (v *visitor) owner(form url.Values) string {
	if v.Admin {
		return form.Get("Owner")
	}
	return ""
}

// volumeSize returns the size of a volume from the fields Size and Exact, in bytes.
func volumeSize(form url.Values) (uint64, error) {
	var size bytesize.Bytes
	err := size.UnmarshalText([]byte(form.Get("Size")))
	return uint64(size.Volume(isExact(form))), err
}

func isExact(form url.Values) bool { return form.Get(exactField.Name) != "" }
