package role

import (
	"context"
	"errors"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/internal/sleep"
)

// systemDiskPeriod is the interval at which a node measures its system disks.
const systemDiskPeriod = 2 * time.Second

// watchSystemDisks keeps n.systemDisks current until ctx ends. It is separate from the reports, so that a
// slow disk cannot make the node seem dead. A disk that hangs does not delay the node's stop.
func (n *Node) watchSystemDisks(ctx context.Context) {
	_ = unlessStuck(ctx, systemDiskPeriod, func(ctx context.Context) error {
		for pause := time.Duration(0); sleep.For(ctx, pause) == nil; pause = systemDiskPeriod {
			n.systemDisks.Store(new(n.measureSystemDisks()))
		}
		return nil
	})
}

// measureSystemDisks describes the file system of the node's directory, and that of its server if it is another one.
func (n *Node) measureSystemDisks() []inventory.SystemDisk {
	own, ownDevice, err := measureDisk(n.Dir)
	if err != nil {
		n.log.Debug("cannot measure the system disk", "err", err)
		return nil
	}
	if n.Server == nil {
		return []inventory.SystemDisk{own}
	}
	metadata, device, err := measureDisk(n.Server.Dir)
	if err != nil || device == ownDevice { // a server creates its missing directory beside the node's
		own.Server = true
		return []inventory.SystemDisk{own}
	}
	metadata.Server = true
	return []inventory.SystemDisk{own, metadata}
}

func measureDisk(dir string) (_ inventory.SystemDisk, device uint64, err error) {
	var file unix.Stat_t
	var fs unix.Statfs_t
	dir, err = filepath.Abs(dir)
	err = errors.Join(err, unix.Stat(dir, &file), unix.Statfs(dir, &fs))
	return inventory.SystemDisk{
		Dir: dir, Size: fs.Blocks * uint64(fs.Bsize), Free: fs.Bavail * uint64(fs.Bsize),
		Inodes: fs.Files, FreeInodes: fs.Ffree, ReadOnly: fs.Flags&unix.ST_RDONLY != 0,
	}, file.Dev, err
}

// unwritable reports whether err comes from a file system that is full, read-only or broken. A restart of the
// process would not end such a fault, and would interrupt the roles on other file systems.
func unwritable(err error) bool {
	for _, fault := range []error{syscall.ENOSPC, syscall.EDQUOT, syscall.EROFS, syscall.EIO} {
		if errors.Is(err, fault) {
			return true
		}
	}
	return false
}
