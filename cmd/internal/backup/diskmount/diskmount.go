// Package diskmount mounts the file system on a read-only disk, such as a backup.
//
// A snapshot of a mounted file system needs its journal replayed, which writes to the disk. The disk
// therefore gets a throwaway overlay. The file system is mounted writable, and then remounted read-only.
//
//	file system -> loop device -> nbdfuse -> NBD server in this process -> overlay -> disk
//
// Each layer is kept alive only by the one before it: the loop device is set to autoclear, and the mount
// of nbdfuse, the socket and the overlay have no name. Unmounting the file system releases all of them,
// also after this process was killed.
package diskmount

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/backup/nbdserve"
	"github.com/localsnap/localsnap/internal/program"
)

// Options specifies a mount.
type Options struct {
	Dir       string       // the mount point; created if it is missing
	Partition int          // number of the partition; 0 selects the only file system on the disk
	Log       *slog.Logger // receives read errors and warnings
	Mounted   func() error // called once the files are accessible
}

// releaseTime is how long files that are still open may delay the end of a mount.
const releaseTime = 10 * time.Second

// Check returns an error if this process cannot mount disks.
func Check() error {
	if os.Geteuid() != 0 {
		return errors.New("only root can mount")
	}
	for _, name := range []string{"nbdfuse", "blkid", "partx", "mount"} {
		if _, err := program.Find(name); err != nil {
			return fmt.Errorf("%w: install the Debian packages libnbd-bin, mount and util-linux", err)
		}
	}
	for _, device := range []string{"/dev/fuse", loopControl} {
		if _, err := os.Stat(device); err != nil {
			return fmt.Errorf("%s is missing: run modprobe -a fuse loop", device)
		}
	}
	return nil
}

// Run mounts a disk read-only. It returns when the file system has been unmounted, and unmounts it
// if ctx ends first.
func Run(ctx context.Context, disk nbdserve.Disk, o Options) error {
	dir, err := mountPoint(o.Dir)
	if err != nil {
		return err
	}
	top, err := newOverlay(disk)
	if err != nil {
		return err
	}
	defer top.file.Close()
	server, err := nbdserve.Export{Disk: top, Write: top.WriteAt, Single: true, Log: o.Log}.Start()
	if err != nil {
		return err
	}
	helper, err := startFuse(ctx, server.Socket)
	if err != nil {
		return errors.Join(err, server.Close())
	}
	device, err := uint64(0), server.Unlink()
	if err == nil {
		device, err = mount(ctx, helper.file, dir, o)
	}
	helper.closeFile()
	if err == nil {
		err = o.Mounted()
	}
	if err == nil {
		select {
		case <-ctx.Done():
		case <-helper.exited:
			err = helper.failure()
		}
	}
	if now, statErr := deviceOf(dir); device != 0 && (statErr != nil || now == device) {
		unmountErr := unix.Unmount(dir, unix.MNT_DETACH)
		if statErr == nil {
			err = errors.Join(err, os.NewSyscallError("unmount "+dir, unmountErr))
		}
	}
	if !helper.stop(releaseTime) {
		o.Log.Warn("files are still open; reading them fails from now on", "directory", dir)
	}
	// A read error explains a failed mount. Otherwise it has been logged, and the reader has seen it.
	cause := server.Close()
	if err != nil {
		return errors.Join(err, cause)
	}
	return nil
}

// mountPoint creates dir and returns its absolute path. It rejects a directory that is a mount point,
// which may be left from a killed process.
func mountPoint(dir string) (string, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", err
	}
	if mounted, err := mountinfo.Mounted(dir); err == nil && mounted {
		return "", fmt.Errorf("a file system is mounted at %s: unmount it, or choose another directory", dir)
	}
	return dir, nil
}

// mount mounts a file system of the image in file. If it returns a device number other than 0, the
// file system is mounted, even after an error.
func mount(ctx context.Context, file int, dir string, o Options) (device uint64, err error) {
	p, err := choosePartition(ctx, file, o.Partition, o.Log)
	if err != nil {
		return 0, err
	}
	loop, err := attachLoop(file, p)
	if err != nil {
		return 0, err
	}
	defer loop.Close()
	before, err := deviceOf(dir)
	if err != nil {
		return 0, err
	}
	options := "nosuid,nodev,noatime"
	if p.kind == "xfs" {
		options += ",nouuid" // the original may be mounted too
	}
	_, err = program.Run(ctx, "mount", "-t", p.kind, "-o", options, loop.Name(), dir)
	if now, statErr := deviceOf(dir); statErr == nil && now != before {
		device = now
	}
	if err == nil {
		_, err = program.Run(ctx, "mount", "-o", "remount,ro", dir)
	}
	return device, err
}

// deviceOf returns the device number of the file system at a path.
func deviceOf(path string) (uint64, error) {
	var stat unix.Stat_t
	err := unix.Stat(path, &stat)
	return uint64(stat.Dev), os.NewSyscallError("stat "+path, err)
}
