package csi

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"

	"github.com/localsnap/localsnap/cmd/internal/disk"
)

// Mounts publishes staged volumes at the target paths of pods. Tests replace it
// to run without root.
type Mounts interface {
	// Bind bind-mounts a directory or device at target, which it creates if necessary.
	Bind(source, target string, readOnly bool) error
	// Unbind unmounts and removes target. It succeeds if target does not exist.
	Unbind(target string) error
	// Usage returns the capacity and usage of a disk that is published at path.
	Usage(d disk.Disk, path string) ([]*csi.VolumeUsage, error)
}

// System implements Mounts with Linux system calls.
type System struct{}

// Bind implements Mounts. The target inherits the flags of the source's mount.
func (System) Bind(source, target string, readOnly bool) error {
	info, err := os.Stat(source)
	if err != nil {
		return err
	}
	if err := createTarget(target, info.IsDir()); err != nil {
		return err
	}
	return disk.Bind(source, target, readOnly)
}

// createTarget creates a directory or an empty file to mount on, unless it exists.
func createTarget(target string, dir bool) error {
	switch info, err := os.Lstat(target); {
	case err == nil && info.Mode().Type() == fs.ModeSymlink: // Unbind does not follow it
		return refuse(codes.InvalidArgument, "target_path "+target+" is a symbolic link")
	case !errors.Is(err, fs.ErrNotExist):
		return err
	case dir:
		return os.MkdirAll(target, 0o750)
	}
	if err := os.MkdirAll(filepath.Dir(target), 0o750); err != nil {
		return err
	}
	return os.WriteFile(target, nil, 0o660)
}

// Unbind implements Mounts.
func (System) Unbind(target string) error {
	for { // mounts can be stacked after interrupted calls
		err := unix.Unmount(target, unix.UMOUNT_NOFOLLOW)
		if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOENT) { // not mounted
			break
		}
		if err != nil {
			return &fs.PathError{Op: "unmount", Path: target, Err: err}
		}
	}
	if err := os.Remove(target); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// Usage implements Mounts.
func (System) Usage(d disk.Disk, path string) ([]*csi.VolumeUsage, error) {
	if d.Mount == "" {
		size, err := d.Size()
		return []*csi.VolumeUsage{{Unit: csi.VolumeUsage_BYTES, Total: int64(size)}}, err
	}
	var s unix.Statfs_t
	if err := unix.Statfs(path, &s); err != nil {
		return nil, &fs.PathError{Op: "statfs", Path: path, Err: err}
	}
	block := int64(s.Bsize)
	return []*csi.VolumeUsage{
		{Unit: csi.VolumeUsage_BYTES, Total: int64(s.Blocks) * block, Used: int64(s.Blocks-s.Bfree) * block, Available: int64(s.Bavail) * block},
		{Unit: csi.VolumeUsage_INODES, Total: int64(s.Files), Used: int64(s.Files - s.Ffree), Available: int64(s.Ffree)},
	}, nil
}
