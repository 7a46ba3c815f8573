package image

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// spool is a temporary file for an image that arrives as a stream, and that qemu-img must seek in. It
// has no name, so a killed import leaves nothing behind. It implements Destination.
type spool struct {
	rawFile
	dir   string
	limit int64 // of its size
}

// spoolReserve is the space in bytes that a spool leaves free, because chunkservers may share its file system.
const spoolReserve = 256 << 20

func newSpool(limit int64) (*spool, error) {
	dir := cmp.Or(os.Getenv("TMPDIR"), "/var/tmp") // /tmp is often in memory
	file, err := os.CreateTemp(dir, "localsnap-")
	if err != nil {
		return nil, fmt.Errorf("%w: set TMPDIR to a directory with space for the unpacked image", err)
	}
	if err := os.Remove(file.Name()); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return &spool{rawFile{file: file}, dir, limit}, nil
}

// path returns a path by which other processes of this user can open the file.
func (s *spool) path() string { return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), s.file.Fd()) }

func (s *spool) WriteAt(_ context.Context, p []byte, off int64) error {
	_, err := s.file.WriteAt(p, off)
	return err
}

func (s *spool) Grow(_ context.Context, size int64) error {
	if size > s.limit {
		return fmt.Errorf("the image unpacks to over %d MiB, far more than its disk needs: if you trust it, store it unpacked, and import that file", s.limit>>20)
	}
	var stat unix.Statfs_t
	if err := unix.Fstatfs(int(s.file.Fd()), &stat); err == nil && stat.Blocks > 0 && stat.Bavail*uint64(stat.Bsize) < spoolReserve {
		return fmt.Errorf("%s has too little space for the unpacked image: set TMPDIR to another directory", s.dir)
	}
	s.size = size
	return s.file.Truncate(size)
}
