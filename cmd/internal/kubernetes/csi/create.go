package csi

import (
	"context"
	"fmt"
	"path"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/localsnap/localsnap/api/client"
)

// CreateVolume creates an empty volume, or a clone of a snapshot, a volume or the image of its class.
//
// The orchestrator never deletes a volume whose creation failed. A call that refuses permanently therefore leaves no
// volume of its own, and an error that may have left one has a code that is retried.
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
		return nil, refuse(codes.AlreadyExists, file+" is deleted, but keeps its name until its snapshots and clones are gone too")
	}
	// An interrupted call may have left a clone that is too small. A flatten starts only once the clone has its size.
	mayGrow := existing.Status == client.Unflattened && existing.Usable() < size
	if exists && !mayGrow {
		if !fits(existing.Usable(), r.CapacityRange) {
			return nil, refuse(codes.AlreadyExists, fmt.Sprintf("%s already exists with %d bytes, which is outside capacity_range", file, existing.Usable()))
		}
		size = existing.Usable()
	}
	want := wantedClone{file: file, size: size, capacity: r.CapacityRange, class: class, attributes: attributes, exists: exists}
	switch {
	case r.VolumeContentSource != nil:
		want.flatten = !class.lazy
		size, err = c.cloneContent(ctx, r.VolumeContentSource, want)
	case class.image != "":
		size, err = c.cloneImage(ctx, want)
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

func exceedsSize(q client.Quota, added uint64) bool { return q.MaxSize > 0 && q.Size+added > q.MaxSize }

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
