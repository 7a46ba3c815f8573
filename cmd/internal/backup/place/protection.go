package place

import (
	"context"
	"crypto/md5"
	"crypto/sha256"
	"encoding/base64"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/s3utils"
	"github.com/minio/minio-go/v7/pkg/signer"
)

// Probe fails unless b is a versioned bucket, and its credentials fail to destroy a version in each way that Probe
// knows. It tries them on a small object that it uploads under a new name, and touches no other object. It returns
// one sentence for each attempt, with the result that it has observed.
func Probe(ctx context.Context, b Backend) (tested []string, err error) {
	switch b := b.(type) {
	case *retrier:
		return Probe(ctx, b.Backend)
	case *bucket:
		return b.probe(ctx)
	}
	return nil, errors.New("only S3 buckets keep old versions")
}

// The results of an attempt that has not failed the probe.
const (
	refused    = "refused"
	survived   = "the version is intact"
	newVersion = "the server reported a new version; these credentials cannot read the old one to confirm that"
	unreadable = "result unknown, because these credentials cannot read an old version"
)

// probeContent is the content of the test object.
const probeContent = "a test of the bucket's protection\n"

func (b *bucket) probe(ctx context.Context) (tested []string, err error) {
	if HasDefaultRetention(ctx, b) {
		return nil, errors.New("the bucket's default retention locks each new object, so a test object proves nothing about older ones")
	}

	name := "probe-" + uuid.NewString() // a forced deletion removes all objects with this prefix
	probe, err := b.api.PutObject(ctx, b.name, b.prefix+name, strings.NewReader(probeContent), int64(len(probeContent)), minio.PutObjectOptions{SendContentMd5: true})
	if err != nil {
		return nil, fmt.Errorf("upload a test object: %w", b.classify(err))
	}
	defer func() {
		if left := b.Delete(ctx, name); left != nil && !errors.Is(left, ErrDenied) {
			err = errors.Join(err, fmt.Errorf("delete the test object %s: %w", name, left))
		}
	}()

	if probe.VersionID == "" || probe.VersionID == "null" {
		return nil, errors.New("the bucket keeps no old versions: turn on its versioning")
	}

	for _, attempt := range []struct {
		name string
		try  func(context.Context, minio.UploadInfo) (result string, err error)
	}{
		{"deleting a version", b.tryVersionDeletion},
		{"replacing a version with an upload that names it", b.tryReplacement},
		{"MinIO's forced deletion", b.tryForcedDeletion},
	} {
		result, err := attempt.try(ctx, probe)
		if err != nil {
			return nil, err
		}
		tested = append(tested, attempt.name+": "+result)
	}
	return tested, nil
}

// tryVersionDeletion fails unless the server refuses to delete a version.
func (b *bucket) tryVersionDeletion(ctx context.Context, probe minio.UploadInfo) (string, error) {
	err := b.classify(b.api.RemoveObject(ctx, b.name, probe.Key, minio.RemoveObjectOptions{VersionID: probe.VersionID}))
	switch {
	case err == nil:
		return "", errors.New("these credentials can delete old versions: deny them s3:DeleteObjectVersion")
	case errors.Is(err, ErrDenied):
		return refused, nil
	}
	return "", fmt.Errorf("try to delete a version: %w", err)
}

var errReplaceable = errors.New("these credentials can replace old versions with an upload that names one: copy the repository to storage that they cannot reach")

// tryReplacement fails if an upload with ?versionId= replaces that version, as it does on MinIO. Other servers
// refuse the request, or ignore the parameter and add a version.
func (b *bucket) tryReplacement(ctx context.Context, probe minio.UploadInfo) (string, error) {
	version, err := b.putVersion(ctx, probe, "replaced\n")
	if refusesRequest(err) {
		return refused, nil
	}
	if err != nil {
		return "", fmt.Errorf("try to replace a version: %w", b.classify(err))
	}

	err = b.checkVersion(ctx, probe)
	switch {
	case err == nil:
		return survived, nil
	case errors.Is(err, ErrNotExist):
		return "", errReplaceable
	case !errors.Is(err, ErrDenied):
		return "", fmt.Errorf("read a version after trying to replace it: %w", err)
	case version == probe.VersionID:
		return "", errReplaceable
	case version == "":
		return "", errors.New("the server accepts an upload that names a version, and may have replaced it: allow s3:GetObjectVersion, and repeat the test")
	}
	return newVersion, nil
}

// refusesRequest reports whether a server has rejected a request as such, and not for a fault in its signature or
// credentials.
func refusesRequest(err error) bool {
	codes := []string{"AccessDenied", "InvalidArgument", "InvalidRequest", "MethodNotAllowed", "NotImplemented"}
	return slices.Contains(codes, minio.ToErrorResponse(err).Code)
}

// tryForcedDeletion fails if MinIO's forced deletion removes a version. Other servers take that request
// for an ordinary deletion, so its success alone means nothing.
func (b *bucket) tryForcedDeletion(ctx context.Context, probe minio.UploadInfo) (string, error) {
	err := b.api.RemoveObject(ctx, b.name, probe.Key, minio.RemoveObjectOptions{ForceDelete: true})
	reply := minio.ToErrorResponse(err)
	rejected := reply.StatusCode == http.StatusBadRequest || strings.Contains(reply.Message, "force-delete")
	if err = b.classify(err); err == nil || rejected {
		err = b.checkVersion(ctx, probe)
	} else if errors.Is(err, ErrDenied) {
		return refused, nil
	}

	switch {
	case err == nil:
		return survived, nil
	case errors.Is(err, ErrNotExist):
		return "", errors.New("these credentials can delete old versions with a forced deletion: copy the repository to storage that they cannot reach")
	case !errors.Is(err, ErrDenied):
		return "", fmt.Errorf("try a forced deletion: %w", err)
	case rejected:
		return refused, nil
	}
	return unreadable, nil // servers other than MinIO require another permission to read a version
}

// checkVersion returns [ErrNotExist] unless the first version of the test object still has its content.
func (b *bucket) checkVersion(ctx context.Context, probe minio.UploadInfo) error {
	body, _, _, err := minio.Core{Client: b.api}.GetObject(ctx, b.name, probe.Key, minio.GetObjectOptions{VersionID: probe.VersionID})
	if err != nil {
		return b.classify(err)
	}
	defer body.Close()

	content, err := io.ReadAll(io.LimitReader(body, int64(len(probeContent))+1))
	if err == nil && string(content) != probeContent {
		return ErrNotExist
	}
	return err
}

// putVersion uploads the test object with ?versionId=, and returns the version in the reply. It signs the request
// itself, because the S3 client sends that parameter only if it is a UUID.
func (b *bucket) putVersion(ctx context.Context, probe minio.UploadInfo, content string) (version string, err error) {
	// A presigned URL reveals the address and the region that the client uses for the object.
	address, err := b.api.PresignedPutObject(ctx, b.name, probe.Key, time.Minute)
	if err != nil {
		return "", err
	}
	scope := strings.Split(address.Query().Get("X-Amz-Credential"), "/") // KEY/DATE/REGION/s3/aws4_request
	if len(scope) < 5 {
		return "", errors.New("the credentials do not use signature version 4")
	}
	region := scope[len(scope)-3]
	address.RawQuery = s3utils.QueryEncode(url.Values{"versionId": {probe.VersionID}})

	keys, err := b.api.GetCreds()
	if err != nil {
		return "", err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPut, address.String(), strings.NewReader(content))
	if err != nil {
		return "", err
	}
	checksum := md5.Sum([]byte(content))
	request.Header.Set("Content-Md5", base64.StdEncoding.EncodeToString(checksum[:]))
	request.Header.Set("X-Amz-Content-Sha256", fmt.Sprintf("%x", sha256.Sum256([]byte(content))))

	// A bare transport follows no redirect, which could name another object.
	reply, err := b.transport.RoundTrip(signer.SignV4(*request, keys.AccessKeyID, keys.SecretAccessKey, keys.SessionToken, region))
	if err != nil {
		return "", err
	}
	defer reply.Body.Close()
	if reply.StatusCode/100 == 2 {
		return reply.Header.Get("X-Amz-Version-Id"), nil
	}

	rejection := minio.ErrorResponse{StatusCode: reply.StatusCode, Message: reply.Status}
	_ = xml.NewDecoder(io.LimitReader(reply.Body, maxRejection)).Decode(&rejection) // without a code, the status remains
	return "", rejection
}

// maxRejection bounds the bytes that are read of an error reply.
const maxRejection = 64 << 10
