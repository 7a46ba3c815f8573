package page

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net/url"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
)

// A target is the volume or snapshot that a confirmation names. Another one can take its name before the
// visitor confirms, so the form identifies it by its ID.
type target struct {
	ID         string // client.FileInfo.ID, or the UUID of a snapshot
	File, Name string // Name is empty for a volume

	held bool // a program has a hold on the snapshot
}

// Label returns the name that the visitor sees.
func (t target) Label() string {
	if t.Name == "" {
		return shown(t.File)
	}
	return shown(t.File + "@" + t.Name)
}

// postedTarget returns the target that a submitted form has named.
func postedTarget(form url.Values) target {
	return target{ID: form.Get("ID"), File: form.Get("File"), Name: form.Get("Name")}
}

// checkUnreplaced returns an error unless t still has its name.
func (v *visitor) checkUnreplaced(ctx context.Context, t target) error {
	now, err := v.targetAt(ctx, t.File, t.Name)
	if err == nil && now.ID != t.ID {
		return fmt.Errorf("%s has been replaced since this form was opened, so nothing was changed: go back, and check it", t.Label())
	}
	return err
}

// targetAt returns the snapshot with the given name, or the volume if name is empty.
func (v *visitor) targetAt(ctx context.Context, file, name string) (target, error) {
	if name != "" {
		return v.findSnapshot(ctx, client.SnapshotInfoRequest{File: file, Name: name})
	}
	return v.findVolume(ctx, client.ListFileRequest{File: file})
}

var errGone = &client.Error{Code: client.NotExist, Detail: "it no longer exists"}

func (v *visitor) findVolume(ctx context.Context, r client.ListFileRequest) (target, error) {
	r.User = v.user()
	reply, err := v.api.ListFile(ctx, r)
	if err != nil {
		return target{}, err
	}
	if len(reply.FileInfos) != 1 {
		return target{}, errGone
	}
	f := reply.FileInfos[0]
	if f.Type != client.Volume {
		return target{}, &client.Error{Code: client.NotSupported, Detail: f.File + " is a directory: use localsnap volume delete"}
	}
	return target{ID: f.ID, File: f.File}, nil
}

func (v *visitor) findSnapshot(ctx context.Context, r client.SnapshotInfoRequest) (target, error) {
	r.User = v.user()
	reply, err := v.api.GetFileSnapshotInfo(ctx, r)
	if err != nil {
		return target{}, err
	}
	if len(reply.Snapshots) != 1 {
		return target{}, errGone
	}
	s := reply.Snapshots[0]
	return target{ID: s.UUID, File: s.File, Name: s.Name, held: len(s.Holds) > 0}, nil
}

// A deletion describes what would happen if a target were deleted now.
type deletion struct {
	Obstacle string // why the cluster would reject it, as far as that is known
	Caution  string // an effect that the visitor may not expect

	Deferred bool // only clones in /RecycleBin remain of the snapshot, and it keeps its data for them

	Purged     []client.FileInfo // clones in /RecycleBin that it destroys
	MorePurged int               // further ones that are not listed
	Digest     string            // identifies all of them; the form posts it back as confirmation
}

// previewDeletion returns the effects of deleting t, except for the obstacles that deletionObstacle adds.
func (v *visitor) previewDeletion(ctx context.Context, t target) (d deletion, err error) {
	clones, err := v.api.Children(ctx, client.ChildrenRequest{User: v.user(), File: t.File, Name: t.Name})
	if err != nil {
		return d, err
	}
	if clones.TotalCount > 0 {
		d.Obstacle = "it has " + english.Plural(clones.TotalCount, "clone", "") + " that must be flattened or deleted first"
	}

	guests := clones.GuestClones
	blocking := guests.Total()
	if t.Name != "" { // deleted clones only make the deletion hide the snapshot
		blocking = guests.Live
	}
	if blocking > 0 {
		d.Obstacle = "other users have " + english.Plural(blocking, "clone", "") + " through shares, which they or an administrator must flatten or permanently delete first"
	}

	if t.Name != "" {
		d.Deferred = d.Obstacle == "" && len(clones.Deleted) > 0
		return d, nil
	}
	if len(clones.Deleted) == 0 || guests.Total() > 0 {
		return d, nil
	}
	if purges, err := v.purgesClones(ctx, t); !purges || err != nil {
		return d, err
	}

	hash := sha256.New()
	for _, clone := range clones.Deleted {
		fmt.Fprintln(hash, clone.ID)
	}
	d.Digest = hex.EncodeToString(hash.Sum(nil))
	d.MorePurged, d.Purged = cut(clones.Deleted)
	return d, nil
}

// purgesClones reports whether the deletion of a volume destroys its clones in /RecycleBin.
func (v *visitor) purgesClones(ctx context.Context, t target) (bool, error) {
	if inTrash(t.File) || !v.keepsDeletedClones {
		return true, nil
	}
	volume, err := v.volume(ctx, t.File)
	return volume.Private, err
}

// describeDeletion returns the effects of deleting t, and its first obstacle.
func (v *visitor) describeDeletion(ctx context.Context, t target) (deletion, error) {
	d, err := v.previewDeletion(ctx, t)
	if err == nil && d.Obstacle == "" {
		d.Obstacle, err = v.deletionObstacle(ctx, t)
	}
	if err == nil && t.Name != "" {
		d.Caution, err = v.ifNewestImage(ctx, t.File, t.Name, newestImageDeleted)
	}
	return d, err
}

const (
	newestImageDeleted = "This is the newest image. Jobs then get the previous one, and the next save is shared with the users that both images have. " +
		"If no image remains, the next draft erases the volume."
	newestImageUnshared = "This is the newest image. Later saves are not shared with these users either, and still build on its content. " +
		"To withdraw a bad image, delete it instead. While jobs use it, that needs localsnap snapshot delete --deferred."
)

// ifNewestImage returns caution if a snapshot is the newest image of an image volume, and otherwise "".
func (v *visitor) ifNewestImage(ctx context.Context, file, name, caution string) (string, error) {
	volume, err := v.volume(ctx, file)
	if volume.Image == nil || volume.Image.Newest != name {
		return "", err
	}
	return caution, nil
}

// checkPurged returns an error if deleting t would destroy clones other than those that the visitor has
// confirmed with digest.
func (v *visitor) checkPurged(ctx context.Context, t target, digest string) error {
	d, err := v.previewDeletion(ctx, t)
	if err == nil && d.Digest != "" && d.Digest != digest {
		return &client.Error{Code: client.InvalidStatus, Detail: "the list of deleted clones that this would destroy has changed: review it and confirm again"}
	}
	return err
}

// delete deletes t, and nothing that has taken its name.
func (v *visitor) delete(ctx context.Context, t target) error {
	if t.Name != "" {
		return v.deleteSnapshot(ctx, t)
	}
	return v.api.DeleteFile(ctx, client.DeleteFileRequest{User: v.user(), File: t.File, ID: t.ID})
}

// deleteSnapshot deletes a snapshot, and leaves its clones in /RecycleBin restorable.
func (v *visitor) deleteSnapshot(ctx context.Context, t target) error {
	now, err := v.findSnapshot(ctx, client.SnapshotInfoRequest{File: t.File, UUID: t.ID})
	if client.Refused(err, client.NotExist) { // the form was sent twice
		return nil
	}
	if err != nil {
		return err
	}

	// The leader's own checks do not suffice. It would destroy a clone that is deleted meanwhile, and it lets the
	// deferred deletion of an image override a backup's hold.
	d, err := v.describeDeletion(ctx, now)
	if err != nil {
		return err
	}
	if d.Obstacle != "" {
		return &client.Error{Code: client.SnapshotInUse, Detail: d.Obstacle}
	}
	return v.api.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: v.user(), File: t.File, UUID: t.ID, Deferred: d.Deferred})
}

// recycling states what happens to a deleted volume.
func (v *visitor) recycling() string {
	if v.recycleTime == 0 {
		return "This cluster has no recycle time, so the data is destroyed immediately."
	}
	return "A deleted volume moves to the recycle bin, where you can restore it for " + period(v.recycleTime) + ". A job's private copy is destroyed immediately."
}
