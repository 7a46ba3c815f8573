package metafile

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/fsm"
)

// maxUnpacked returns the size up to which Verify loads a compressed backup into memory, in bytes. A real state
// shrinks to about a fifth, so this bound stops only a file that was made to exhaust the memory.
func maxUnpacked(compressed []byte) int64 { return max(4<<30, 50*int64(len(compressed))) }

// IsDamage reports whether an error of Save means that the backup is corrupt.
func IsDamage(err error) bool {
	return errors.Is(err, chunk.ErrDamaged) || errors.Is(err, fsm.ErrUnsealed)
}

// Verify is a [backup.MetadataCheck] that accepts the same compressed backups as Save, but writes no file. It returns
// fsm.ErrNewerFormat only if the backup's seal is valid.
func Verify(compressed []byte) error {
	size, err := unpackedSize(compressed)
	if err != nil {
		return fmt.Errorf("the copy %w: %v", backup.ErrDamaged, err)
	}
	if limit := maxUnpacked(compressed); size > limit {
		return fmt.Errorf("the copy unpacks to more than %d GiB: save the metadata with localsnap cluster backup", limit>>30)
	}

	content, err := gzip.NewReader(bytes.NewReader(compressed))
	if err != nil {
		return err
	}
	_, err = summarize(content)
	if IsDamage(err) {
		first, _, _ := strings.Cut(err.Error(), "\n") // of possibly thousands of violations
		return fmt.Errorf("the copy %w: %.300s", backup.ErrDamaged, first)
	}
	return err
}

// unpackedSize returns the size of a backup. It stops counting beyond maxUnpacked.
func unpackedSize(compressed []byte) (int64, error) {
	content, err := gzip.NewReader(bytes.NewReader(compressed))
	if err != nil {
		return 0, err
	}
	return io.Copy(io.Discard, io.LimitReader(content, maxUnpacked(compressed)+1))
}

// Verified is the result of VerifyAll.
type Verified struct {
	Copies  int // number of copies in the repository
	Damaged int // number of those that are corrupt
}

// VerifyAll verifies all copies of metadata in a repository. The error names each copy that is damaged or that could
// not be checked.
func VerifyAll(ctx context.Context, r *backup.Repository, w *backup.Work) (found Verified, err error) {
	all, err := r.ListMetadata(ctx)
	if err != nil {
		return found, fmt.Errorf("list the copies of the metadata: %w", err)
	}

	var failures []error
	for _, m := range all {
		err := r.VerifyMetadata(ctx, m, Verify, w)
		switch {
		case ctx.Err() != nil:
			return found, ctx.Err()
		case errors.Is(err, place.ErrNotExist): // a job has pruned it meanwhile
			continue
		case errors.Is(err, backup.ErrDamaged):
			found.Damaged++
			err = fmt.Errorf("%w; run the backup job to save a new copy, and then remove this file from the repository", err)
		case errors.Is(err, fsm.ErrNewerFormat):
			err = fmt.Errorf("%w; upgrade localsnap on this machine to verify it", err)
		}
		found.Copies++
		failures = append(failures, err)
	}
	return found, errors.Join(failures...)
}
