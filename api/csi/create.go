package csi

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/localsnap/localsnap/api/client"
)

// CreateVolume creates an empty volume, or a clone of a snapshot or volume.
func (c controller) CreateVolume(ctx context.Context, r *csi.CreateVolumeRequest) (*csi.CreateVolumeResponse, error) {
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
	if attributes.exceeds(class) {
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
	if existing.Deleting {
		return nil, refuse(codes.AlreadyExists, file+" is deleted, but keeps its name until its snapshots are deleted too")
	}
	// An unflattened clone is left over from an interrupted call and can still be
	// extended. Any other volume may have been returned already, so it keeps its size.
	if err == nil && existing.Status != client.Unflattened {
		if !fits(existing.Usable(), r.CapacityRange) {
			return nil, refuse(codes.AlreadyExists, fmt.Sprintf("%s already exists with %d bytes, which is outside capacity_range", file, existing.Usable()))
		}
		size = existing.Usable()
	}
	if r.VolumeContentSource == nil {
		request := client.CreateFileRequest{User: d.User, File: file, Bytes: client.WithHeader(size, class.encrypted), PoolSet: class.pool, Encrypted: class.encrypted}
		err = c.sizeError(ctx, d.API.CreateFile(ctx, request), request.Bytes)
	} else {
		size, err = c.clone(ctx, r, file, class, size)
	}
	if err == nil {
		err = c.configure(ctx, file, class)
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

// fits reports whether a length in bytes is within a capacity range.
func fits(length uint64, r *csi.CapacityRange) bool {
	return length >= uint64(r.GetRequiredBytes()) && (r.GetLimitBytes() == 0 || length <= uint64(r.GetLimitBytes()))
}

// clone creates file from the request's content source with at least size usable bytes,
// and returns their number.
//
// The orchestrator never deletes a volume whose creation failed. An error is
// therefore either final and leaves no volume, or has a code that is retried.
func (c controller) clone(ctx context.Context, r *csi.CreateVolumeRequest, file string, class parameters, size uint64) (uint64, error) {
	d := c.driver
	source, content, err := c.source(ctx, r.VolumeContentSource)
	if codeOf(err) == codes.NotFound {
		source, content, err = c.deletedSource(ctx, r.VolumeContentSource, file, err)
	}
	if err != nil {
		return 0, err
	}
	if content.Encrypted != class.encrypted {
		return 0, refuse(codes.InvalidArgument, fmt.Sprintf(`a clone has the encryption and the key of its source: use a class with the parameter encrypted: "%t"`, content.Encrypted))
	}
	size = client.WithHeader(size, class.encrypted)
	if limit := r.CapacityRange.GetLimitBytes(); limit > 0 && content.Usable() > uint64(limit) {
		return 0, refuse(codes.OutOfRange, fmt.Sprintf("the content source has %d bytes, more than limit_bytes (%d)", content.Usable(), limit))
	}
	var created client.FileInfo
	err = d.frozen(ctx, r.VolumeContentSource.GetVolume().GetVolumeId(), func() (err error) {
		created, err = d.API.Copy(ctx, client.CopyRequest{User: d.User, Source: source, Destination: file, Bytes: size, PoolSet: class.pool})
		return err
	})
	switch {
	case err == nil:
		return created.Usable(), nil
	case !rejected(err): // the clone may exist, and a retry completes it
		return 0, refuse(codes.Unavailable, err.Error())
	case created.Status != client.Unflattened: // Clone itself was rejected
		return 0, c.quotaError(ctx, err, content.FileLength)
	}
	if failed := d.API.DeleteFile(ctx, client.DeleteFileRequest{User: d.User, File: file}); failed != nil {
		return 0, refuse(codes.Unavailable, fmt.Sprintf("%v; delete the incomplete clone %s: %v", err, file, failed))
	}
	return 0, c.sizeError(ctx, err, size)
}

// source returns the API's name for a content source, which is a snapshot's
// UUID or a volume's path, and its length and encryption.
func (c controller) source(ctx context.Context, from *csi.VolumeContentSource) (source string, content client.FileInfo, err error) {
	if s := from.GetSnapshot(); s != nil {
		found, err := c.snapshot(ctx, s.SnapshotId)
		return found.UUID, client.FileInfo{FileLength: found.FileLength, Encrypted: found.Encrypted}, err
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

// rejected reports whether err is the cluster's final rejection of a request,
// which then had no effect.
func rejected(err error) bool {
	var e *client.Error
	return errors.As(err, &e) && e.Code != client.Stopped && e.Code != client.Internal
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
	if q := reply.Quota; q.MaxSize > 0 && q.Size+added > q.MaxSize || q.MaxUsed > 0 && (q.Used == nil || *q.Used >= q.MaxUsed) {
		return refuse(codes.ResourceExhausted, err.Error())
	}
	return err
}
