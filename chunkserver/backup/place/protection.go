package place

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/google/uuid"
	"github.com/minio/minio-go/v7"
)

// CheckProtection returns nil if b is a versioned bucket, and its credentials fail to destroy a version. It tries
// that on a small object that it uploads under a new name, and touches no other object.
func CheckProtection(ctx context.Context, b Backend) error {
	switch b := b.(type) {
	case *retrier:
		return CheckProtection(ctx, b.Backend)
	case *bucket:
		return b.checkProtection(ctx)
	}
	return errors.New("only S3 buckets keep old versions")
}

func (b *bucket) checkProtection(ctx context.Context) (err error) {
	if HasDefaultRetention(ctx, b) {
		return errors.New("the bucket's default retention locks each new object, so a test object proves nothing about older ones")
	}

	const content = "a test of the bucket's protection\n"
	name := "probe-" + uuid.NewString() // a forced deletion removes all objects with this prefix
	probe, err := b.api.PutObject(ctx, b.name, b.prefix+name, strings.NewReader(content), int64(len(content)), minio.PutObjectOptions{SendContentMd5: true})
	if err != nil {
		return fmt.Errorf("upload a test object: %w", b.classify(err))
	}
	defer func() {
		if left := b.Delete(ctx, name); left != nil && !errors.Is(left, ErrDenied) {
			err = errors.Join(err, fmt.Errorf("delete the test object %s: %w", name, left))
		}
	}()

	if probe.VersionID == "" || probe.VersionID == "null" {
		return errors.New("the bucket keeps no old versions: turn on its versioning")
	}
	if err := b.tryVersionDeletion(ctx, probe); err != nil {
		return err
	}
	return b.tryForcedDeletion(ctx, probe)
}

// tryVersionDeletion returns nil if the server refuses to delete a version.
func (b *bucket) tryVersionDeletion(ctx context.Context, probe minio.UploadInfo) error {
	err := b.classify(b.api.RemoveObject(ctx, b.name, probe.Key, minio.RemoveObjectOptions{VersionID: probe.VersionID}))
	switch {
	case err == nil:
		return errors.New("these credentials can delete old versions: deny them s3:DeleteObjectVersion")
	case errors.Is(err, ErrDenied):
		return nil
	}
	return fmt.Errorf("try to delete a version: %w", err)
}

// tryForcedDeletion returns nil if a version survives MinIO's forced deletion. Other servers take that request
// for an ordinary deletion, so its success alone means nothing.
func (b *bucket) tryForcedDeletion(ctx context.Context, probe minio.UploadInfo) error {
	err := b.api.RemoveObject(ctx, b.name, probe.Key, minio.RemoveObjectOptions{ForceDelete: true})
	reply := minio.ToErrorResponse(err)
	rejected := reply.StatusCode == http.StatusBadRequest || strings.Contains(reply.Message, "force-delete")
	if err == nil || rejected {
		_, err = b.api.StatObject(ctx, b.name, probe.Key, minio.StatObjectOptions{VersionID: probe.VersionID})
	}

	switch err = b.classify(err); {
	case errors.Is(err, ErrNotExist):
		return errors.New("these credentials can delete old versions with a forced deletion: use a bucket that has Object Lock enabled, without a default retention")
	case err == nil, errors.Is(err, ErrDenied): // servers other than MinIO require another permission to read a version
		return nil
	}
	return fmt.Errorf("try a forced deletion: %w", err)
}
