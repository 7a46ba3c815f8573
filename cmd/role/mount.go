package role

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/localsnap/localsnap/cmd/internal/node/blockdev"
	"github.com/localsnap/localsnap/internal/durable"
)

// serverMountFile, in a Node's directory, names the mount point of the server's directory.
const serverMountFile = "server-mount"

// serverGuard keeps a Node's server from starting on the file system below its mount point.
type serverGuard struct {
	node     *Node
	hadFiles atomic.Bool // this process has seen files in the directory
}

// around returns run with a check before each attempt.
func (g *serverGuard) around(run func(context.Context, attempt) error) func(context.Context, attempt) error {
	return func(ctx context.Context, a attempt) error {
		damage := &g.node.serverDamage
		err := damage.watch(g.node.Server, func() error { return g.check(a.reloaded) })
		if errors.As(err, new(missingError)) { // the damaged files are gone
			damage.found.Store(nil)
		}
		if err != nil {
			damage.note(g.node.Server, err)
			return err
		}
		ready := a.ready
		a.ready = func() {
			g.hadFiles.Store(!isEmpty(g.node.Server.Dir))
			ready()
		}
		return run(ctx, a)
	}
}

// check returns a missingError if the directory is empty, and either its drive is not mounted, or it had
// files earlier and the operator has not asked for a reload. Otherwise it records the mount point.
func (g *serverGuard) check(reloaded bool) error {
	dir, record := g.node.Server.Dir, filepath.Join(g.node.Dir, serverMountFile)
	recorded, err := g.node.serverMountPoint()
	if err != nil {
		return err
	}
	empty := isEmpty(dir)
	if empty {
		if err := g.node.CheckServerMounted(); err != nil {
			return err
		}
		if g.hadFiles.Load() && !reloaded {
			return missingError(dir + " is now empty: mount a drive there, then run systemctl reload localsnap-node")
		}
	}
	g.hadFiles.Store(!empty)
	at, err := g.node.locate(dir)
	if err == nil && at.MountPoint != recorded {
		err = durable.WriteFile(record, []byte(at.MountPoint))
	}
	if err != nil { // a full system disk must not stop the server
		g.node.log.Warn("cannot record the mount point of the server's directory", "err", err)
	}
	return nil
}

// serverMountPoint returns the recorded mount point of the server's directory, or "".
func (n *Node) serverMountPoint() (string, error) {
	recorded, err := os.ReadFile(filepath.Join(n.Dir, serverMountFile))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	return string(recorded), err
}

// CheckServerMounted returns an error if the server's directory was on a drive that is not mounted now.
func (n *Node) CheckServerMounted() error {
	mountPoint, err := n.serverMountPoint()
	if err != nil {
		return err
	}
	return checkMounted(n.Server.Dir, mountPoint, "To use the directory without a drive, delete "+filepath.Join(n.Dir, serverMountFile))
}

// checkMounted returns a missingError if dir had a mount point, and nothing is mounted there now.
func checkMounted(dir, mountPoint, alternative string) error {
	if mountPoint == "" {
		return nil
	}
	mounted, err := blockdev.Mounted(mountPoint)
	if err != nil || mounted {
		return err
	}
	return missingError(fmt.Sprintf("the drive of %s is missing: nothing is mounted at %s. Mount it, and the role starts by itself. %s", dir, mountPoint, alternative))
}

// locate describes the file system of dir. It omits a mount point that also has the node's own directory,
// because a record of it would vanish with the drive.
func (n *Node) locate(dir string) (blockdev.Location, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return blockdev.Location{}, err
	}
	own, err := filepath.Abs(n.Dir)
	if err != nil {
		return blockdev.Location{}, err
	}
	at, err := blockdev.Locate(dir)
	if at.MountPoint == "/" || strings.HasPrefix(own, at.MountPoint+"/") {
		at.MountPoint = ""
	}
	return at, err
}

// locationOf returns the file system of dir, or the zero Location if that is unknown.
func locationOf(dir string) blockdev.Location {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return blockdev.Location{}
	}
	at, _ := blockdev.Locate(dir) // zero after an error
	return at
}

// isEmpty reports whether dir is missing or has no entries, except that of a new ext4 file system.
func isEmpty(dir string) bool {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return errors.Is(err, fs.ErrNotExist)
	}
	return !slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() != "lost+found" })
}
