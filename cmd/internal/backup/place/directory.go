package place

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"
)

// directory stores each object in a file of the same name. It keeps the directory open, so that
// after a lazy unmount nothing is written to the file system under the mount point.
type directory struct {
	path    string
	root    *os.Root
	cleanup sync.Once
}

const (
	// tempDir holds files that are being written.
	tempDir = "tmp"
	// staleTemp is the age at which a temporary file is assumed to be left over from a killed process.
	staleTemp = 24 * time.Hour
)

func openDirectory(at string) (Backend, error) {
	full, err := filepath.Abs(at)
	if err != nil {
		return nil, err
	}
	root, err := os.OpenRoot(full)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("directory %s does not exist: mount or create it first", at)
	}
	if err != nil {
		return nil, err
	}
	return &directory{path: full, root: root}, nil
}

func (d *directory) String() string { return d.path }

// Close releases the directory, so that its file system can be unmounted.
func (d *directory) Close() error { return d.root.Close() }

// Put writes and fsyncs a temporary file, renames it, and fsyncs the directory.
func (d *directory) Put(ctx context.Context, name string, data []byte) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	temp := path.Join(tempDir, fmt.Sprintf("%s.%x", path.Base(name), rand.Uint64()))
	err := d.write(temp, data)
	if err == nil {
		err = d.rename(temp, name)
	}
	if err != nil {
		d.root.Remove(temp)
		return classify(err)
	}
	return nil
}

func (d *directory) write(name string, data []byte) error {
	f, err := d.root.OpenFile(name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if errors.Is(err, fs.ErrNotExist) {
		if err = d.mkdir(path.Dir(name)); err == nil {
			f, err = d.root.OpenFile(name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
		}
	}
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	d.cleanup.Do(func() {
		if now, err := f.Stat(); err == nil {
			d.removeTemps(now.ModTime().Add(-staleTemp))
		}
	})
	return errors.Join(err, f.Sync(), f.Close())
}

// removeTemps removes temporary files last modified before the given time, by the file system's
// clock. Errors are ignored: the next process tries again.
func (d *directory) removeTemps(before time.Time) {
	left, _ := fs.ReadDir(d.root.FS(), tempDir)
	for _, temp := range left {
		if info, err := temp.Info(); err == nil && info.ModTime().Before(before) {
			_ = d.root.Remove(path.Join(tempDir, temp.Name()))
		}
	}
}

func (d *directory) rename(from, to string) error {
	err := d.root.Rename(from, to)
	if errors.Is(err, fs.ErrNotExist) {
		if err = d.mkdir(path.Dir(to)); err == nil {
			err = d.root.Rename(from, to)
		}
	}
	if err != nil {
		return err
	}
	return d.sync(path.Dir(to))
}

// mkdir creates folder and its parents, and fsyncs the directories that contain them.
func (d *directory) mkdir(folder string) error {
	if err := d.root.MkdirAll(folder, 0o700); err != nil {
		return err
	}
	for folder != "." {
		d.inheritOwner(folder)
		folder = path.Dir(folder)
		if err := d.sync(folder); err != nil {
			return err
		}
	}
	return nil
}

// inheritOwner gives a folder that root has created to the user who first wrote to the directory.
// Otherwise one restore with sudo would leave a folder that this user's prune cannot list.
func (d *directory) inheritOwner(folder string) {
	if info, err := d.root.Stat(tempDir); err == nil && os.Geteuid() == 0 {
		owner := info.Sys().(*syscall.Stat_t)
		_ = d.root.Lchown(folder, int(owner.Uid), int(owner.Gid)) // not every file system has owners
	}
}

// sync fsyncs a directory.
func (d *directory) sync(folder string) error {
	f, err := d.root.Open(folder)
	if err != nil {
		return err
	}
	err = f.Sync()
	if errors.Is(err, syscall.EINVAL) || errors.Is(err, syscall.ENOTSUP) { // some file systems cannot fsync directories
		err = nil
	}
	return errors.Join(err, f.Close())
}

func (d *directory) Get(ctx context.Context, name string) ([]byte, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	f, err := d.root.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0) // opening a FIFO would block
	if err != nil {
		return nil, classify(err)
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, classify(err)
	}
	if !info.Mode().IsRegular() {
		return nil, fmt.Errorf("%w: %s is not a regular file", ErrUnreadable, name)
	}
	data, err := readObject(f, name, info.Size())
	if errors.Is(err, syscall.EIO) { // the file system responds, but this file's data is bad
		err = fmt.Errorf("%w: %w", ErrUnreadable, err)
	}
	return data, err
}

func (d *directory) Stat(ctx context.Context, name string) (Object, error) {
	if err := ctx.Err(); err != nil {
		return Object{}, err
	}
	info, err := d.root.Stat(name)
	if err != nil {
		return Object{}, classify(err)
	}
	return Object{name, info.Size(), info.ModTime()}, nil
}

func (d *directory) List(ctx context.Context, folder string) ([]Object, error) {
	return list(ctx, d, folder)
}

func (d *directory) scan(ctx context.Context, folder string, visit func(Object)) error {
	err := fs.WalkDir(d.root.FS(), path.Clean(folder), func(name string, entry fs.DirEntry, err error) error {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		switch {
		case err == nil && name == tempDir:
			return fs.SkipDir
		case entry == nil: // folder itself cannot be found
			return ignoreNotExist(err)
		case errors.Is(err, fs.ErrPermission) && (strings.HasPrefix(entry.Name(), ".") || entry.Name() == "lost+found"):
			return fs.SkipDir // belongs to the operating system
		case err != nil || entry.IsDir():
			// A backend never removes directories. If one vanishes during the walk, the listing is
			// incomplete and must not be trusted.
			return err
		}
		info, err := entry.Info()
		if err == nil {
			visit(Object{name, info.Size(), info.ModTime()})
		}
		return ignoreNotExist(err)
	})
	if errors.Is(err, fs.ErrNotExist) {
		return err // not ErrNotExist: worth a retry
	}
	return classify(err)
}

// ignoreNotExist returns nil if err reports a missing file, and err otherwise.
func ignoreNotExist(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

func (d *directory) Delete(ctx context.Context, name string) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	return classify(ignoreNotExist(d.root.Remove(name)))
}

// classify wraps a file system error in the matching error of this package, if there is one.
func classify(err error) error {
	for _, m := range []struct{ err, class error }{
		{fs.ErrNotExist, ErrNotExist},
		{fs.ErrPermission, ErrDenied}, {syscall.EROFS, ErrDenied},
		{syscall.ENOSPC, ErrFull}, {syscall.EDQUOT, ErrFull}, {syscall.EFBIG, ErrFull},
	} {
		if errors.Is(err, m.err) {
			return fmt.Errorf("%w: %w", m.class, err)
		}
	}
	return err
}
