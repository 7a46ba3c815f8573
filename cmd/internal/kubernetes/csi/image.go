package csi

import (
	"context"
	"fmt"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/localsnap/localsnap/api/client"
)

// cloneImage creates a clone of the newest image of the class's volume, and returns its usable bytes. The clone stays
// unflattened. A retry keeps the first clone, even if a newer image has been saved since.
//
// The driver's user may be a guest of the image, so it learns the size and the encryption only from the clone. It
// deletes a clone that does not suit the claim.
func (c controller) cloneImage(ctx context.Context, r *csi.CreateVolumeRequest, want wantedClone) (uint64, error) {
	d := c.driver
	_, err := d.API.Clone(ctx, client.CloneRequest{User: d.User, File: want.class.image, Image: true, Destination: want.file})
	switch err := acceptRepeat(err); {
	case err != nil && !client.IsFinalRefusal(err):
		return 0, refuse(codes.Unavailable, err.Error())
	case err != nil:
		return 0, c.quotaError(ctx, err, want.size)
	}

	clone, err := c.file(ctx, want.file)
	if err != nil {
		return 0, refuse(codes.Unavailable, err.Error())
	}

	size, err := c.fitToClaim(ctx, clone, r.CapacityRange, want)
	if err == nil || codeOf(err) == codes.Unavailable {
		return size, err
	}
	if want.exists { // an earlier call may have returned the clone, so it must stay
		return 0, refuse(codeOf(err), fmt.Sprintf("%v; an earlier call has created %s: delete it if no claim uses it", err, want.file))
	}
	if failed := d.API.DeleteFile(ctx, client.DeleteFileRequest{User: d.User, File: want.file, ID: clone.ID, Permanent: true}); failed != nil {
		return 0, refuse(codes.Unavailable, fmt.Sprintf("%v; delete the incomplete clone %s: %v", err, want.file, failed))
	}
	return 0, err
}

// fitToClaim checks the clone of an image, extends it if the claim is larger, and returns its usable bytes.
func (c controller) fitToClaim(ctx context.Context, clone client.FileInfo, capacity *csi.CapacityRange, want wantedClone) (uint64, error) {
	if err := want.checkSource(clone, capacity); err != nil {
		return 0, err
	}
	if err := want.attributes.checkInherited(clone); err != nil && !want.exists {
		return 0, err
	}
	if clone.Usable() >= want.size {
		return clone.Usable(), nil
	}

	d, size := c.driver, client.WithHeader(want.size, clone.Encrypted)
	err := d.API.Extend(ctx, client.ExtendRequest{User: d.User, File: want.file, Bytes: size})
	if err != nil && !client.IsFinalRefusal(err) {
		return 0, refuse(codes.Unavailable, err.Error())
	}
	return want.size, c.sizeError(ctx, err, size-clone.FileLength)
}
