package role

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cluster/durable"
)

// A node records the mount point below which each role has its directory. If a drive is not mounted,
// that directory looks new, and the role would fill the system disk with a second store.

// An unmountedError reports that a role's directory is empty because its drive is not mounted.
type unmountedError struct {
	dir, mountPoint string
	record          string // path of the file
}

func (e *unmountedError) Error() string {
	return fmt.Sprintf("the drive of %s is missing: nothing is mounted at %s. Mount it, and the role starts by itself. "+
		"To use the directory without a drive, delete %s", e.dir, e.mountPoint, e.record)
}

// A runFunc runs a role. It calls ready when the role accepts requests, and joined when it is a member
// of the cluster.
type runFunc func(ctx context.Context, ready, joined func()) error

// onDrive returns run with a check that the drive of dir is mounted.
func (n *Node) onDrive(dir string, run runFunc) runFunc {
	return func(ctx context.Context, ready, joined func()) error {
		if err := n.checkDrive(dir); err != nil {
			return err
		}
		return run(ctx, ready, joined)
	}
}

// checkDrive compares the mount point of dir with its record, and updates the record.
func (n *Node) checkDrive(dir string) error {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return err
	}
	digest := sha256.Sum256([]byte(dir))
	record := filepath.Join(n.Dir, fmt.Sprintf("mount-%x", digest[:8]))
	text, err := os.ReadFile(record)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	recorded, current := string(text), mountPointOf(dir)
	if recorded != "" && isEmpty(dir) && !isMountPoint(recorded) {
		return &unmountedError{dir, recorded, record}
	}
	if current == recorded || current == "/" {
		return nil
	}
	if own, err := filepath.Abs(n.Dir); err != nil || strings.HasPrefix(own, current+"/") {
		return err // the record would vanish with the drive
	}
	if err := durable.WriteFile(record, []byte(current)); err != nil { // a full system disk must not stop the role
		n.log.Warn("cannot record the mount point of a drive", "dir", dir, "err", err)
	}
	return nil
}

// mountPointOf returns the mount point of the file system that has, or would have, an absolute path.
func mountPointOf(path string) string {
	for path != "/" {
		if resolved, err := filepath.EvalSymlinks(path); err == nil {
			path = resolved
		}
		if isMountPoint(path) {
			break
		}
		path = filepath.Dir(path)
	}
	return path
}

// isMountPoint reports whether a file system is mounted at path. Before Linux 5.8, it misses a bind
// mount within one file system.
func isMountPoint(path string) bool {
	var own, parent unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, path, 0, 0, &own) != nil || unix.Statx(unix.AT_FDCWD, filepath.Dir(path), 0, 0, &parent) != nil {
		return false
	}
	return own.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0 || own.Dev_major != parent.Dev_major || own.Dev_minor != parent.Dev_minor
}
