// Package place implements the storage backends of a backup repository: a directory, such as
// a mounted disk or network share, and an S3 bucket.
//
// A backend must provide three guarantees: Put is atomic, an object is durable once Put
// returns, and every client sees a Put or Delete immediately. Nothing else is required, in
// particular no conditional writes and no rename.
package place

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"
)

// Backend stores objects under slash-separated names such as "pieces/3f/3f2a". Names use only
// lowercase letters, digits, '-' and '.', so that they are valid on any file system.
//
// Methods may be called concurrently. An error that wraps none of this package's errors may be
// transient; see [Patient].
type Backend interface {
	// Put creates or replaces an object.
	Put(ctx context.Context, name string, data []byte) error
	// Get returns the content of an object.
	Get(ctx context.Context, name string) ([]byte, error)
	// Stat returns the size and modification time of an object.
	Stat(ctx context.Context, name string) (Object, error)
	// List returns the objects in folder and its subfolders, in no particular order.
	List(ctx context.Context, folder string) ([]Object, error)
	// Delete removes an object. It is not an error if the object does not exist.
	Delete(ctx context.Context, name string) error
	// String returns the location in the form that Open accepts.
	String() string
}

// Close releases a backend. Until then, the disk of a directory cannot be unmounted.
func Close(b Backend) {
	switch b := b.(type) {
	case *retrier:
		Close(b.Backend)
	case io.Closer:
		_ = b.Close() // the backend has synced each write, so a failed close loses nothing
	}
}

// Scan calls visit for each object that List would return. The backends of this package do not hold the
// listing in memory. Visit can see an object again after a retry.
func Scan(ctx context.Context, b Backend, folder string, visit func(Object)) error {
	if s, ok := b.(scanner); ok {
		return s.scan(ctx, folder, visit)
	}
	found, err := b.List(ctx, folder)
	for _, o := range found {
		visit(o)
	}
	return err
}

// scanner is a backend that implements Scan itself.
type scanner interface {
	scan(ctx context.Context, folder string, visit func(Object)) error
}

// list implements List for a scanner that does not retry.
func list(ctx context.Context, s scanner, folder string) (found []Object, err error) {
	if err := s.scan(ctx, folder, func(o Object) { found = append(found, o) }); err != nil {
		return nil, err
	}
	return found, nil
}

// Object describes a stored object.
type Object struct {
	Name string
	Size int64
	Time time.Time // of the last Put, by the backend's clock
}

// Permanent errors, which retrying does not resolve.
var (
	// ErrNotExist means that the object does not exist.
	ErrNotExist = errors.New("object does not exist")
	// ErrDenied means that the credentials, permissions or TLS certificate were rejected, or that
	// the backend is read-only.
	ErrDenied = errors.New("access is denied")
	// ErrFull means that the backend is out of space or over quota.
	ErrFull = errors.New("no space left")
	// ErrUnreadable means that the object exists but Get cannot return it: it is too large, is not
	// a regular file, or is stored on a bad sector.
	ErrUnreadable = errors.New("object is unreadable")
)

// maxObject is the size in bytes of the largest object that Get reads. It is well above the size
// of anything that a repository stores, and bounds the memory that a foreign file can take.
const maxObject = 64 << 20

// Open returns the backend at where, which is s3://BUCKET/FOLDER or an existing directory. For
// S3, it reads the standard AWS_* variables through getenv.
func Open(where string, getenv func(string) string) (Backend, error) {
	scheme, rest, ok := strings.Cut(where, "://")
	switch {
	case !ok && !strings.HasPrefix(where, "s3:"):
		return openDirectory(where)
	case scheme == "s3":
		return openBucket(rest, getenv)
	}
	return nil, fmt.Errorf("%s is neither a directory nor s3://BUCKET/FOLDER", where)
}

// readObject reads an object that the backend reports as size bytes long, or -1 if the size is
// unknown. It rejects an oversized object without reading it.
func readObject(r io.Reader, name string, size int64) ([]byte, error) {
	if size <= maxObject {
		data := bytes.NewBuffer(make([]byte, 0, max(size, 0)+bytes.MinRead))
		if n, err := data.ReadFrom(io.LimitReader(r, maxObject+1)); n <= maxObject {
			return data.Bytes(), err
		}
	}
	return nil, fmt.Errorf("%w: %s is larger than %d MiB", ErrUnreadable, name, maxObject>>20)
}
