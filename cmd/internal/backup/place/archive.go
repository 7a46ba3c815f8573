package place

import (
	"context"
	"errors"
	"fmt"

	"github.com/minio/minio-go/v7"
)

// ErrArchived means that an object is in a storage class from which it cannot be read at once. It matches [ErrDenied].
var ErrArchived error = archivedError{}

type archivedError struct{}

func (archivedError) Error() string        { return "data is archived, and cannot be read" }
func (archivedError) Is(target error) bool { return target == ErrDenied }

// archiveSample is the number of objects that CheckReadable lists. Their names are hashes, so the first ones are a
// random sample.
const archiveSample = 10_000

// CheckReadable returns [ErrArchived] if it finds that a lifecycle rule has archived objects in a folder.
func CheckReadable(ctx context.Context, b Backend, folder string) error {
	if a, ok := b.(archiver); ok {
		return a.checkReadable(ctx, folder)
	}
	return nil
}

// archiver is a backend that has storage classes.
type archiver interface {
	checkReadable(ctx context.Context, folder string) error
}

func (p *retrier) checkReadable(ctx context.Context, folder string) error {
	return p.try(ctx, func(ctx context.Context) error { return CheckReadable(ctx, p.Backend, folder) })
}

// checkReadable requests the oldest object of each storage class. The name of a class does not tell whether it is an
// archive: providers use GLACIER in different ways, and INTELLIGENT_TIERING is one only for its oldest objects.
func (b *bucket) checkReadable(ctx context.Context, folder string) error {
	oldest := make(map[string]minio.ObjectInfo) // by class
	listed := 0
	for o := range b.api.ListObjectsIter(ctx, b.name, minio.ListObjectsOptions{Prefix: b.prefix + folder + "/", Recursive: true}) {
		if o.Err != nil {
			return b.classify(o.Err)
		}
		if first, seen := oldest[o.StorageClass]; !seen || o.LastModified.Before(first.LastModified) {
			oldest[o.StorageClass] = o
		}
		listed++
		if listed == archiveSample {
			break
		}
	}
	delete(oldest, "STANDARD")
	delete(oldest, "")
	for class, o := range oldest {
		body, _, err := b.open(ctx, o.Key[len(b.prefix):])
		if errors.Is(err, ErrNotExist) { // a prune has just deleted it
			continue
		}
		if err != nil {
			return fmt.Errorf("storage class %.64q: %w", class, err)
		}
		body.Close()
	}
	return ctx.Err()
}
