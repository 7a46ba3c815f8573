package place

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

// bucket stores objects under a key prefix in an S3 bucket.
type bucket struct {
	api       *minio.Client
	transport http.RoundTripper // of api
	keys      *keyChain
	name      string
	prefix    string // empty, or ends with a slash
}

// addressingStyles maps the values of AWS_S3_ADDRESSING_STYLE to the position of the bucket's name in a URL.
var addressingStyles = map[string]minio.BucketLookupType{
	"auto":    minio.BucketLookupAuto,
	"path":    minio.BucketLookupPath,
	"virtual": minio.BucketLookupDNS,
}

// openBucket opens BUCKET or BUCKET/FOLDER.
func openBucket(where string, getenv func(string) string) (Backend, error) {
	name, prefix, _ := strings.Cut(where, "/")
	if prefix = strings.Trim(prefix, "/"); prefix != "" {
		prefix += "/"
	}
	at := cmp.Or(getenv("AWS_ENDPOINT_URL_S3"), getenv("AWS_ENDPOINT_URL"), "https://s3.amazonaws.com")
	endpoint, err := url.Parse(at)
	if err != nil || endpoint.Host == "" || strings.Trim(endpoint.Path, "/") != "" {
		return nil, errors.New("invalid AWS_ENDPOINT_URL: want a URL such as https://s3.example.com")
	}
	style, known := addressingStyles[cmp.Or(getenv("AWS_S3_ADDRESSING_STYLE"), "auto")]
	if !known {
		return nil, errors.New("invalid AWS_S3_ADDRESSING_STYLE: want virtual for the bucket in the host name, path, or auto")
	}
	transport, err := newTransport()
	if err != nil {
		return nil, err
	}
	if file := getenv("SSL_CERT_FILE"); file != os.Getenv("SSL_CERT_FILE") { // the system's roots follow only the process's variable
		roots, err := os.ReadFile(file)
		if err != nil && file != "" {
			return nil, fmt.Errorf("SSL_CERT_FILE: %w", err)
		}
		transport.TLSClientConfig.RootCAs.AppendCertsFromPEM(roots)
	}
	keys := newKeyChain(getenv, &http.Client{Transport: transport, Timeout: credentialTimeout})
	api, err := minio.New(endpoint.Host, &minio.Options{
		Creds: credentials.New(keys), Secure: endpoint.Scheme != "http", Transport: replyChecker{transport}, BucketLookup: style,
		Region: cmp.Or(getenv("AWS_REGION"), getenv("AWS_DEFAULT_REGION")), MaxRetries: 1, // retries are left to Patient
	})
	if err != nil {
		return nil, err
	}
	return &bucket{api, transport, keys, name, prefix}, nil
}

func (b *bucket) String() string { return strings.TrimSuffix("s3://"+b.name+"/"+b.prefix, "/") }

// Put sends Content-MD5, which buckets with Object Lock require.
func (b *bucket) Put(ctx context.Context, name string, data []byte) error {
	_, err := b.api.PutObject(ctx, b.name, b.prefix+name, bytes.NewReader(data), int64(len(data)),
		minio.PutObjectOptions{DisableMultipart: true, SendContentMd5: true})
	return b.classify(err)
}

func (b *bucket) Get(ctx context.Context, name string) ([]byte, error) {
	body, info, err := b.open(ctx, name)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	return readObject(body, name, info.Size)
}

// open starts a GET request. The caller must close the body.
func (b *bucket) open(ctx context.Context, name string) (io.ReadCloser, minio.ObjectInfo, error) {
	body, info, _, err := minio.Core{Client: b.api}.GetObject(ctx, b.name, b.prefix+name, minio.GetObjectOptions{})
	return body, info, b.classify(err)
}

func (b *bucket) Stat(ctx context.Context, name string) (Object, error) {
	info, err := b.api.StatObject(ctx, b.name, b.prefix+name, minio.StatObjectOptions{})
	if err = b.classify(err); errors.Is(err, ErrDenied) {
		// The reply to HEAD has no body. Only GET reveals why the request was rejected.
		var body io.ReadCloser
		if body, info, err = b.open(ctx, name); err == nil {
			body.Close()
		}
	}
	return Object{name, info.Size, info.LastModified}, err
}

func (b *bucket) List(ctx context.Context, folder string) ([]Object, error) {
	return list(ctx, b, folder)
}

func (b *bucket) scan(ctx context.Context, folder string, visit func(Object)) error {
	for o := range b.api.ListObjectsIter(ctx, b.name, minio.ListObjectsOptions{Prefix: b.prefix + folder + "/", Recursive: true}) {
		if o.Err != nil {
			return b.classify(o.Err)
		}
		visit(Object{strings.TrimPrefix(o.Key, b.prefix), o.Size, o.LastModified})
	}
	return ctx.Err()
}

func (b *bucket) Delete(ctx context.Context, name string) error {
	err := b.classify(b.api.RemoveObject(ctx, b.name, b.prefix+name, minio.RemoveObjectOptions{}))
	if errors.Is(err, ErrNotExist) {
		return nil
	}
	return err
}

// classify wraps an S3 error in the matching error of this package, if there is one, and adds
// advice for the user.
func (b *bucket) classify(err error) error {
	if invalid, ok := errors.AsType[x509.CertificateInvalidError](err); ok && invalid.Reason == x509.Expired {
		return fmt.Errorf("%w: %w; check the server's certificate and this machine's clock", ErrDenied, err)
	}
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return fmt.Errorf("%w: %w; for a private CA, set SSL_CERT_FILE to its certificate", ErrDenied, err)
	}
	reply, ok := errors.AsType[minio.ErrorResponse](err)
	if !ok {
		return err
	}
	status := reply.StatusCode
	// Expired temporary credentials yield 400 ExpiredToken, or a bare 400 in reply to HEAD.
	expired := status == http.StatusBadRequest && (strings.Contains(reply.Code, "Token") || strings.HasPrefix(reply.Code, "400"))
	switch {
	case reply.Code == minio.NoSuchBucket:
		return fmt.Errorf("%w: bucket %s does not exist", ErrDenied, b.name)
	case status == http.StatusNotFound || reply.Code == minio.NoSuchKey:
		return fmt.Errorf("%w: %w", ErrNotExist, err)
	case reply.Code == "RequestTimeTooSkewed":
		return fmt.Errorf("%w: this machine's clock (%s) differs too much from the S3 server's (%s); synchronize the clocks, for example with NTP",
			ErrDenied, time.Now().UTC().Format(time.RFC3339), reply.Code)
	case reply.Code == "InvalidObjectState":
		return fmt.Errorf("%w: remove the bucket's lifecycle rule, and move its objects back to a class such as STANDARD", ErrArchived)
	case isFull(reply): // before the next cases, because some servers reply with 403
		return fmt.Errorf("%w: %s (%s)", ErrFull, strings.TrimSuffix(reply.Message, "."), reply.Code)
	case status == http.StatusMovedPermanently || slices.Contains(wrongRegion, reply.Code):
		return fmt.Errorf("%w: %s (%s); set AWS_REGION to %s, and check AWS_ENDPOINT_URL",
			ErrDenied, strings.TrimSuffix(reply.Message, "."), reply.Code, cmp.Or(reply.Region, "the bucket's region"))
	case reply.Code == minio.InvalidBucketName:
		return fmt.Errorf("%w: %q is not a valid name for a bucket", ErrDenied, b.name)
	case expired || status == http.StatusForbidden || status == http.StatusUnauthorized || strings.HasPrefix(reply.Code, "InvalidAccessKey"):
		return fmt.Errorf("%w: %s (%s); %s", ErrDenied, strings.TrimSuffix(reply.Message, "."), reply.Code, b.keys.advice())
	case status == http.StatusMethodNotAllowed: // a read-only gateway
		return fmt.Errorf("%w: %w", ErrDenied, err)
	}
	return err
}

// wrongRegion has the codes with which servers reject a request that is signed for, or sent to, another region.
var wrongRegion = []string{"AuthorizationHeaderMalformed", "InvalidRegion", "InvalidRegionName", "IllegalLocationConstraintException", "IncorrectEndpoint"}

// isFull reports whether a server has rejected a request for lack of space. S3 has no standard code for that,
// and some servers say it only in the message of an AccessDenied.
func isFull(reply minio.ErrorResponse) bool {
	if reply.StatusCode == http.StatusInsufficientStorage || strings.Contains(reply.Code, "QuotaExceeded") || strings.Contains(reply.Code, "StorageFull") {
		return true
	}
	message := strings.ToLower(reply.Message)
	return reply.StatusCode == http.StatusForbidden && (strings.Contains(message, " quota ") || strings.Contains(message, "storage cap "))
}
