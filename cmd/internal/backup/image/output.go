package image

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/nbdserve"
	"github.com/localsnap/localsnap/internal/flock"
)

// Output is an image file that is being written. It gets its name only when Commit succeeds.
//
// Until then it is in the directory NAME.localsnap-partial, under its final base name, because a vmdk
// image records that name. The directory is locked. After a kill, the next Output of that name reuses it.
type Output struct {
	path   string
	format Format
	dir    *os.File
	file   *os.File

	written atomic.Int64 // bytes written to the image so far; see writeBehind
}

// Create starts an image file. It never replaces an existing file. The caller must call Close.
func Create(name string, format Format) (*Output, error) {
	if format != Raw {
		if _, err := findQemuImg(); err != nil {
			return nil, err
		}
	}
	path, err := filepath.Abs(name)
	if err != nil {
		return nil, err
	}
	o := &Output{path: path, format: format}
	if err := o.checkVacant(); err != nil {
		return nil, err
	}
	if o.dir, err = lockDir(path + ".localsnap-partial"); err != nil {
		return nil, err
	}
	if err = os.Remove(o.temp()); err == nil || errors.Is(err, fs.ErrNotExist) {
		o.file, err = os.OpenFile(o.temp(), os.O_CREATE|os.O_EXCL|os.O_RDWR, 0o600)
	}
	if err != nil {
		o.Close()
		return nil, err
	}
	return o, nil
}

func (o *Output) temp() string { return filepath.Join(o.dir.Name(), filepath.Base(o.path)) }

func (o *Output) checkVacant() error {
	info, err := os.Lstat(o.path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	case info.Mode().IsRegular() || info.IsDir():
		return fmt.Errorf("%s already exists: remove it, or choose another name", o.path)
	}
	return fmt.Errorf("%s already exists: to write to a device or pipe, use - as the file and redirect standard output", o.path)
}

// lockDir creates a private directory, or takes over an unused one of this user, and locks it.
func lockDir(path string) (*os.File, error) {
	err := os.Mkdir(path, 0o700)
	existed := errors.Is(err, fs.ErrExist)
	if err != nil && !existed {
		return nil, err
	}
	dir, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil, err
	}
	info, err := dir.Stat()
	switch {
	case err != nil:
	case existed && int(info.Sys().(*syscall.Stat_t).Uid) != os.Geteuid():
		err = fmt.Errorf("%s belongs to another user: remove it, or choose another name", path)
	case errors.Is(flock.Try(dir), unix.EWOULDBLOCK): // some file systems have no locks
		err = fmt.Errorf("another process is writing %s", path)
	default:
		return dir, nil
	}
	dir.Close()
	return nil, err
}

// Resize sets the size of a raw image.
func (o *Output) Resize(size int64) error { return o.file.Truncate(size) }

// WriteAt writes to a raw image. With Written, it implements [backup.Target].
func (o *Output) WriteAt(_ context.Context, p []byte, off int64) error {
	n, err := o.file.WriteAt(p, off)
	o.writeBehind(n)
	return err
}

// writeBehindStep is the number of bytes after which an Output starts the next writeback.
const writeBehindStep = 8 << 20

// writeBehind counts n written bytes. At each step it starts the writeback of the file, and drops the pages that are
// on disk from the page cache. The disk then works during the copy instead of after it, and a large image does not
// displace the cache of other programs. This is only advice: Commit flushes the file, and reports failed writebacks.
func (o *Output) writeBehind(n int) {
	total := o.written.Add(int64(n))
	if passedStep := total%writeBehindStep < int64(n); passedStep {
		_ = unix.Fadvise(int(o.file.Fd()), 0, 0, unix.FADV_DONTNEED)
	}
}

// Written returns nothing, because an Output always starts empty.
func (o *Output) Written(context.Context, int64, int64) ([]backup.Range, error) { return nil, nil }

// CopyFrom writes a disk to the image.
func (o *Output) CopyFrom(ctx context.Context, from nbdserve.Disk, p *Progress) error {
	if o.format != Raw {
		return convert(ctx, convertedDisk{from, o}, o.temp(), o.format, p)
	}
	if err := o.Resize(from.Size()); err != nil {
		return err
	}
	return copySparse(ctx, from, o.WriteAt, p)
}

// A convertedDisk is a disk that qemu-img writes to an Output. Its reads stand for those writes.
type convertedDisk struct {
	nbdserve.Disk
	to *Output
}

func (d convertedDisk) ReadAt(ctx context.Context, p []byte, off int64) error {
	d.to.writeBehind(len(p))
	return d.Disk.ReadAt(ctx, p, off)
}

// Commit makes the image durable under its name.
func (o *Output) Commit() error {
	written, err := os.Open(o.temp()) // qemu-img may have replaced the file
	if err != nil {
		return err
	}
	if err := errors.Join(o.file.Sync(), written.Sync(), written.Close()); err != nil {
		return err
	}
	err = unix.Renameat2(unix.AT_FDCWD, o.temp(), unix.AT_FDCWD, o.path, unix.RENAME_NOREPLACE)
	if err != nil { // the name is taken, or the file system lacks the flag, as NFS does
		if err = o.checkVacant(); err == nil {
			err = os.Rename(o.temp(), o.path)
		}
	}
	if err != nil {
		return err
	}
	parent, err := os.Open(filepath.Dir(o.path))
	if err != nil {
		return err
	}
	defer parent.Close()
	if err := parent.Sync(); !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.ENOTSUP) { // some file systems cannot
		return err
	}
	return nil
}

// Close removes the temporary directory, and with it the image unless that is committed.
func (o *Output) Close() {
	o.file.Close()
	os.Remove(o.temp())
	os.Remove(o.dir.Name())
	flock.Close(o.dir)
}
