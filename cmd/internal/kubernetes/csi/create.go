package csi

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/bytesize"
)

// CreateVolume creates an empty volume, or a clone of a snapshot, a volume or the image of its class.
//
// The orchestrator never deletes a volume whose creation failed. Every permanent refusal therefore comes
// before the volume is created, and an error that may have left a volume has a code that is retried.
func (c controller) CreateVolume(ctx context.Context, r *csi.CreateVolumeRequest) (*csi.CreateVolumeResponse, error) {
	reply, err := c.createVolume(ctx, r)
	if err != nil && codeOf(err) == codes.Internal { // the request or an earlier attempt may have had an effect
		return nil, refuse(codes.Unavailable, err.Error())
	}
	return reply, err
}

func (c controller) createVolume(ctx context.Context, r *csi.CreateVolumeRequest) (*csi.CreateVolumeResponse, error) {
	if r.Name == "" {
		return nil, refuse(codes.InvalidArgument, "name is required")
	}
	if strings.ContainsAny(r.Name, "/@") || r.Name == "." || r.Name == ".." {
		return nil, refuse(codes.InvalidArgument, fmt.Sprintf(`invalid volume name %q: it must not contain "/" or "@", or be "." or ".."`, r.Name))
	}
	class, err := parseParameters(r.Parameters)
	if err != nil {
		return nil, err
	}
	attributes, err := parseAttributes(r.MutableParameters)
	if err != nil {
		return nil, err
	}
	if attributes.exceeds(client.Limit{IOPS: class.iops, Bandwidth: uint64(class.bandwidth)}) {
		return nil, refuse(codes.InvalidArgument, "the VolumeAttributesClass has a higher rate than the StorageClass: use a StorageClass without iops and bandwidth")
	}
	if err := checkCapabilities(class.migratable, r.VolumeCapabilities...); err != nil {
		return nil, err
	}
	size, err := sizeOf(r.CapacityRange, class.exact)
	if err != nil {
		return nil, err
	}
	d := c.driver
	file := path.Join(d.Dir, r.Name)
	unlock, err := c.creating.Lock(ctx, file)
	if err != nil {
		return nil, err
	}
	defer unlock()
	if err := d.API.CreateDir(ctx, client.CreateDirRequest{User: d.User, File: d.Dir}); err != nil {
		return nil, err
	}
	existing, err := c.file(ctx, file) // also validates the path
	if err != nil && codeOf(err) != codes.NotFound {
		return nil, err
	}
	exists := err == nil
	if existing.Deleting {
		return nil, refuse(codes.AlreadyExists, file+" is deleted, but keeps its name until its snapshots are deleted too")
	}
	// An unflattened clone is left over from an interrupted call and can still be
	// extended. Any other volume may have been returned already, so it keeps its size.
	if exists && existing.Status != client.Unflattened {
		if !fits(existing.Usable(), r.CapacityRange) {
			return nil, refuse(codes.AlreadyExists, fmt.Sprintf("%s already exists with %d bytes, which is outside capacity_range", file, existing.Usable()))
		}
		size = existing.Usable()
	}
	want := wantedClone{file: file, size: size, class: class, attributes: attributes, exists: exists}
	switch {
	case r.VolumeContentSource != nil:
		size, err = c.clone(ctx, r, want)
	case class.image != "":
		size, err = c.cloneImage(ctx, r, want)
	default:
		request := client.CreateFileRequest{User: d.User, File: file, Bytes: client.WithHeader(size, class.encrypted), PoolSet: class.pool, Encrypted: class.encrypted}
		err = c.sizeError(ctx, acceptRepeat(d.API.CreateFile(ctx, request)), request.Bytes)
	}
	if err == nil {
		err = c.configure(ctx, file, class)
	}
	if err == nil {
		err = c.record(ctx, file, class, r)
	}
	if err != nil {
		return nil, err
	}
	if err := c.adjustLimit(ctx, file, attributes); err != nil { // retried, because the volume exists
		return nil, refuse(codes.Unavailable, fmt.Sprintf("set the rate limit of %s: %v", file, err))
	}
	return &csi.CreateVolumeResponse{Volume: &csi.Volume{
		VolumeId: file, CapacityBytes: int64(size), ContentSource: r.VolumeContentSource, VolumeContext: class.volumeContext(r),
	}}, nil
}

// acceptRepeat returns err, unless it only says that an earlier call has created the object. In CSI, the name
// identifies a request. A repeat must therefore get the first object, even if that or its source has been written since.
func acceptRepeat(err error) error {
	if client.IsRepeat(err) {
		return nil
	}
	return err
}

// fits reports whether a length in bytes is within a capacity range.
func fits(length uint64, r *csi.CapacityRange) bool {
	return length >= uint64(r.GetRequiredBytes()) && (r.GetLimitBytes() == 0 || length <= uint64(r.GetLimitBytes()))
}

// wantedClone describes the clone that a request asks for.
type wantedClone struct {
	file       string
	size       uint64 // the least number of usable bytes
	class      parameters
	attributes attributes
	exists     bool // an earlier call has created it
}

// checkSource returns an error if a clone of some content cannot have the encryption of the class, or is too large.
func (w wantedClone) checkSource(content client.FileInfo, capacity *csi.CapacityRange) error {
	if content.Encrypted != w.class.encrypted {
		return refuse(codes.InvalidArgument, fmt.Sprintf(`a clone has the encryption and the key of its source: use a class with the parameter encrypted: "%t"`, content.Encrypted))
	}
	if limit := capacity.GetLimitBytes(); limit > 0 && content.Usable() > uint64(limit) {
		return refuse(codes.OutOfRange, fmt.Sprintf("the content source has %d bytes, more than limit_bytes (%d)", content.Usable(), limit))
	}
	return nil
}

// clone creates a clone of the request's content source, and returns its usable bytes.
func (c controller) clone(ctx context.Context, r *csi.CreateVolumeRequest, want wantedClone) (uint64, error) {
	d, file := c.driver, want.file
	source, content, err := c.source(ctx, r.VolumeContentSource)
	if codeOf(err) == codes.NotFound {
		source, content, err = c.deletedSource(ctx, r.VolumeContentSource, file, err)
	}
	if err != nil {
		return 0, err
	}
	if err := want.checkSource(content, r.CapacityRange); err != nil {
		return 0, err
	}
	size := client.WithHeader(want.size, want.class.encrypted)
	if !want.exists {
		if err := want.attributes.checkInherited(content); err != nil {
			return 0, err
		}
		if err := c.checkExtension(ctx, file, content.FileLength, size); err != nil {
			return 0, err
		}
	}
	// A clone shares the blocks of its source. That may have been moved or restored to another pool than the class names.
	if pool := cmp.Or(content.Poolset, "default"); want.class.pool != "" && want.class.pool != pool {
		d.Log.Info("the clone is in the pool of its source, and not in that of its class", "volume", file, "pool", pool, "class", want.class.pool)
	}
	var created client.FileInfo
	err = d.frozen(ctx, r.VolumeContentSource.GetVolume().GetVolumeId(), func() (err error) {
		created, err = d.API.Copy(ctx, client.CopyRequest{User: d.User, Source: source, Destination: file, Bytes: size, Resume: true})
		return err
	})
	switch {
	case err == nil:
		return created.Usable(), nil
	case !client.IsFinalRefusal(err): // the clone may exist, and a retry completes it
		return 0, refuse(codes.Unavailable, err.Error())
	case created.Status != client.Unflattened: // Clone itself was rejected
		return 0, c.quotaError(ctx, err, content.FileLength)
	}
	// The checks above have passed, but another volume may have taken the quota since.
	if failed := d.API.DeleteFile(ctx, client.DeleteFileRequest{User: d.User, File: file}); failed != nil {
		return 0, refuse(codes.Unavailable, fmt.Sprintf("%v; delete the incomplete clone %s: %v", err, file, failed))
	}
	return 0, c.sizeError(ctx, err, size)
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

func exceedsSize(q client.Quota, added uint64) bool { return q.MaxSize > 0 && q.Size+added > q.MaxSize }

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

// sizeError gives the CSI code to the error of a request that provisions added
// bytes. The caller has validated all arguments of the request but the size.
func (c controller) sizeError(ctx context.Context, err error, added uint64) error {
	if client.Refused(err, client.InvalidArgument) {
		return refuse(codes.OutOfRange, err.Error())
	}
	return c.quotaError(ctx, err, added)
}

// quotaError converts err to ResourceExhausted if a quota caused it. The API
// has no code of its own for that, so quotaError checks whether the user's
// quota allows added more bytes.
func (c controller) quotaError(ctx context.Context, err error, added uint64) error {
	if !client.Refused(err, client.InvalidStatus) {
		return err
	}
	reply, failed := c.driver.API.GetQuota(ctx, client.QuotaRequest{User: c.driver.User})
	if failed != nil {
		return err
	}
	if q := reply.Quota; exceedsSize(q, added) || q.MaxUsed > 0 && (q.Used == nil || *q.Used >= q.MaxUsed) {
		return refuse(codes.ResourceExhausted, err.Error())
	}
	return err
}
