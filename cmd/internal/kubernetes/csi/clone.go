package csi

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/bytesize"
)

// A clone takes up to three steps: the driver creates it lazily, extends it to the size of its claim, and starts its
// flatten. A repeated call takes the steps that remain.
//
// The clones of an image, and those of a lazy class, are never flattened. So an unflattened clone may be the remains
// of an interrupted call, or the volume of a bound claim. The driver cannot tell which, and therefore only the call
// that has created a clone may delete it.

// wantedClone describes the clone that a request asks for.
type wantedClone struct {
	file       string
	size       uint64 // the least number of usable bytes
	capacity   *csi.CapacityRange
	class      parameters
	attributes attributes
	flatten    bool
	exists     bool // an earlier call has created it
}

// check returns an error if a clone of some content does not suit the claim.
func (w wantedClone) check(content client.FileInfo) error {
	if content.Encrypted != w.class.encrypted {
		return refuse(codes.InvalidArgument, fmt.Sprintf(`a clone has the encryption and the key of its source: use a class with the parameter encrypted: "%t"`, content.Encrypted))
	}
	if limit := w.capacity.GetLimitBytes(); limit > 0 && content.Usable() > uint64(limit) {
		return refuse(codes.OutOfRange, fmt.Sprintf("the content source has %d bytes, more than limit_bytes (%d)", content.Usable(), limit))
	}

	if w.exists { // its rate limit may have changed since it was inherited
		return nil
	}
	return w.attributes.checkInherited(content)
}

// cloneContent creates a clone of a snapshot or a volume, and returns its usable bytes.
func (c controller) cloneContent(ctx context.Context, from *csi.VolumeContentSource, want wantedClone) (uint64, error) {
	d := c.driver
	source, content, err := c.source(ctx, from)
	if codeOf(err) == codes.NotFound {
		source, content, err = c.deletedSource(ctx, from, want.file, err)
	}
	if err != nil {
		return 0, err
	}

	if !want.exists { // otherwise only the clone counts, because its source may have changed since
		if err := want.check(content); err != nil {
			return 0, err
		}
		if err := c.checkExtension(ctx, want.file, content.FileLength, client.WithHeader(want.size, want.class.encrypted)); err != nil {
			return 0, err
		}
	}
	// A clone shares the blocks of its source. That may have been moved or restored to another pool than the class names.
	if pool := cmp.Or(content.Poolset, "default"); want.class.pool != "" && want.class.pool != pool {
		d.Log.Info("the clone is in the pool of its source, and not in that of its class", "volume", want.file, "pool", pool, "class", want.class.pool)
	}

	err = d.frozen(ctx, from.GetVolume().GetVolumeId(), func() error {
		_, err := d.API.Clone(ctx, client.CloneRequest{User: d.User, Source: source, Lazy: true, Destination: want.file})
		return err
	})
	if acceptRepeat(err) != nil {
		return 0, c.cloneError(ctx, err, content.File, content.FileLength)
	}

	want.exists = want.exists || client.IsRepeat(err) // another driver may have been faster
	return c.complete(ctx, want)
}

// cloneImage creates a clone of the newest image of the class's volume, and returns its usable bytes. A retry keeps
// the first clone, even if a newer image has been saved since.
//
// The driver's user may be a guest of the image, so it learns the size and the encryption only from the clone.
func (c controller) cloneImage(ctx context.Context, want wantedClone) (uint64, error) {
	d := c.driver
	_, err := d.API.Clone(ctx, client.CloneRequest{User: d.User, File: want.class.image, Image: true, Destination: want.file})
	if acceptRepeat(err) != nil {
		return 0, c.cloneError(ctx, err, want.class.image, want.size)
	}

	want.exists = want.exists || client.IsRepeat(err) // another driver may have been faster
	return c.complete(ctx, want)
}

// cloneError converts the error of a Clone request. The clone would provision added bytes, and read from the volume source.
func (c controller) cloneError(ctx context.Context, err error, source string, added uint64) error {
	err = retryUnlessFinal(err)
	if isTooDeep(err) {
		return adviseOnDepth(err, source)
	}
	return c.quotaError(ctx, adviseOnSnapshots(err), added)
}

// complete takes the remaining steps for a clone that exists, and returns its usable bytes. If the cluster or the
// claim rules out a clone that this call has created, complete deletes it.
func (c controller) complete(ctx context.Context, want wantedClone) (uint64, error) {
	d := c.driver
	clone, err := c.file(ctx, want.file)
	if err != nil {
		return 0, refuse(codes.Unavailable, err.Error())
	}

	err = c.fitToClaim(ctx, clone, want)
	switch {
	case err == nil:
		return max(clone.Usable(), want.size), nil
	case codeOf(err) == codes.Unavailable:
		return 0, err
	case want.exists: // an earlier call may have returned the clone, so it must stay
		return 0, refuse(codeOf(err), fmt.Sprintf("%v; an earlier call has created %s: delete it if no claim uses it", err, want.file))
	}

	if failed := d.API.DeleteFile(ctx, client.DeleteFileRequest{User: d.User, File: want.file, ID: clone.ID, Permanent: true}); failed != nil {
		return 0, refuse(codes.Unavailable, fmt.Sprintf("%v; delete the incomplete clone %s: %v", err, want.file, failed))
	}
	return 0, err
}

// fitToClaim checks a clone, extends it if the claim is larger, and starts its flatten if that is due. An error has
// the code Unavailable unless it is final.
func (c controller) fitToClaim(ctx context.Context, clone client.FileInfo, want wantedClone) error {
	if err := want.check(clone); err != nil {
		return err
	}

	d, size := c.driver, client.WithHeader(want.size, clone.Encrypted)
	if clone.FileLength < size {
		err := d.API.Extend(ctx, client.ExtendRequest{User: d.User, File: want.file, Bytes: size})
		if err != nil {
			return c.sizeError(ctx, retryUnlessFinal(err), size-clone.FileLength)
		}
	}

	// A volume cannot be extended while it is being flattened, so the flatten starts last.
	if flattenIsDue := want.flatten && clone.Status == client.Unflattened; flattenIsDue {
		return retryUnlessFinal(d.API.Flatten(ctx, client.FlattenRequest{User: d.User, File: want.file}))
	}
	return nil
}

// retryUnlessFinal gives the code Unavailable to the error of a request that may have had an effect.
func retryUnlessFinal(err error) error {
	if err == nil || client.IsFinalRefusal(err) {
		return err
	}
	return refuse(codes.Unavailable, err.Error())
}

// checkExtension returns the error with which the cluster would refuse to extend a new clone from its
// source's length to size bytes. The clone must not exist yet.
func (c controller) checkExtension(ctx context.Context, file string, length, size uint64) error {
	if size <= length {
		return nil
	}
	d := c.driver
	// The API does not report the largest size, but Extend checks the size before it looks for the volume.
	err := d.API.Extend(ctx, client.ExtendRequest{User: d.User, File: file, Bytes: size})
	if err != nil && !client.Refused(err, client.NotExist) {
		return c.sizeError(ctx, err, size)
	}
	reply, err := d.API.GetQuota(ctx, client.QuotaRequest{User: d.User})
	if err != nil {
		return err
	}
	if q := reply.Quota; exceedsSize(q, size) {
		return refuse(codes.ResourceExhausted, fmt.Sprintf("%s has provisioned %s, and %s more would exceed the quota of %s: delete volumes, or ask an administrator to raise the quota",
			d.User, bytesize.About(q.Size), bytesize.Text(size), bytesize.Text(q.MaxSize)))
	}
	return nil
}

// source returns the API's name for a content source, which is a snapshot's UUID or a volume's path.
// For a snapshot, content describes its volume with the snapshot's length and encryption.
func (c controller) source(ctx context.Context, from *csi.VolumeContentSource) (source string, content client.FileInfo, err error) {
	if s := from.GetSnapshot(); s != nil {
		found, err := c.snapshot(ctx, s.SnapshotId)
		if err != nil {
			return "", content, err
		}
		content, err = c.file(ctx, found.File)
		content.FileLength, content.Encrypted = found.FileLength, found.Encrypted
		return found.UUID, content, err
	}
	found, err := c.volume(ctx, from.GetVolume().GetVolumeId())
	return found.File, found, err
}

// deletedSource is like source for a retry whose content source was deleted
// after file was cloned from it. It reads the source from the clone's task. If
// file is not such a clone, it returns notFound.
func (c controller) deletedSource(ctx context.Context, from *csi.VolumeContentSource, file string, notFound error) (source string, content client.FileInfo, err error) {
	d := c.driver
	tasks, err := d.API.GetCloneTasks(ctx, client.CloneTasksRequest{User: d.User, File: file})
	if err != nil && !client.Refused(err, client.NotExist) {
		return "", content, err
	}
	i := slices.IndexFunc(tasks.TaskInfos, func(t client.TaskInfo) bool { return t.TaskType == client.TaskClone })
	if i < 0 {
		return "", content, notFound
	}
	task := tasks.TaskInfos[i]
	same := task.Src == from.GetVolume().GetVolumeId()
	if from.GetSnapshot() != nil && task.FileType == client.FromSnapshot {
		// A snapshot's name is deleted with it, so any deleted snapshot matches.
		found, err := d.API.GetFileSnapshotInfo(ctx, client.SnapshotInfoRequest{User: d.User, UUID: task.Src})
		if err != nil && !client.Refused(err, client.NotExist) {
			return "", content, err
		}
		same = len(found.Snapshots) == 0
	}
	if !same {
		return "", content, notFound
	}
	existing, err := c.volume(ctx, file)
	return task.Src, existing, err
}
