package disk

import (
	"cmp"
	"context"
	"os"

	"github.com/moby/sys/mountinfo"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/disktool"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/keeper"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/signature"
)

// A host has the drivers, and the other steps of an attach, a save and a detach that need root. Tests replace it, so
// that they can make each step fail.
type host interface {
	isRoot() bool

	// transport returns the driver of the device that holds the volume's own bytes.
	transport(d Disk) driver
	link(d Disk) error
	unlink(d Disk) error
	openDevice(path string, flags int) (deviceFile, error)
	discard(ctx context.Context, device string) error
	progress(device string) (blockdevice.Progress, error)

	run(ctx context.Context, lock *os.File, program string, args ...string) (string, error)
	probe(ctx context.Context, device, tag string) (string, error)

	mount(ctx context.Context, lock *os.File, fileSystem, options, device, dir string) error
	unmount(dir string, flags int) error
	mounts(d Disk) (all fsmount.Table, own *mountinfo.Info, err error)
	users(search fsmount.UserSearch) (users, foreign []string, err error)
	watchFileSystem(d Disk) (deviceFile, error)

	startKeeper(device, record string) error
	askKeeper(ctx context.Context, d Disk, request keeper.Request) error
	stopKeeper(ctx context.Context, d Disk)

	startOverlay(ctx context.Context, d Disk, args []string) (socket string, err error)
	upload(ctx context.Context, d Disk, progress func(sent, total int64)) error
	removeOverlay(d Disk) error
}

// A deviceFile is an open block device, or the file system on it.
type deviceFile interface {
	Sync() error
	Close() error
}

func (m *Machine) host() host { return orLinux(m.fakeHost) }

func (d Disk) host() host { return orLinux(d.fakeHost) }

func orLinux(h host) host {
	if h == nil {
		return linux{}
	}
	return h
}

// linux is the real host.
type linux struct{}

func (linux) isRoot() bool { return os.Geteuid() == 0 }

func (linux) transport(d Disk) driver {
	switch {
	case d.writesLocally():
		return local{}
	case d.Fuse:
		return fuse{}
	}
	return kernel{}
}

func (linux) link(d Disk) error { return d.link() }

func (linux) unlink(d Disk) error { return d.unlink() }

func (linux) openDevice(path string, flags int) (deviceFile, error) {
	return os.OpenFile(path, flags, 0)
}

func (linux) discard(ctx context.Context, device string) error {
	return blockdevice.Discard(ctx, device)
}

func (linux) progress(device string) (blockdevice.Progress, error) {
	return blockdevice.ProgressOf(device)
}

func (linux) run(ctx context.Context, lock *os.File, program string, args ...string) (string, error) {
	return disktool.Run(ctx, lock, program, args...)
}

func (linux) probe(ctx context.Context, device, tag string) (string, error) {
	return signature.Probe(ctx, device, tag)
}

func (linux) mount(ctx context.Context, lock *os.File, fileSystem, options, device, dir string) error {
	return fsmount.Mount(ctx, lock, fileSystem, options, device, dir)
}

func (linux) unmount(dir string, flags int) error { return fsmount.Undo(dir, flags) }

func (linux) mounts(d Disk) (all fsmount.Table, own *mountinfo.Info, err error) {
	stack, err := d.stack()
	if len(stack) == 0 {
		return nil, nil, err
	}
	table, err := fsmount.OwnTable()
	all = table.On(stack[:1])
	return all, all.Recorded(d.Mount), err
}

func (linux) users(search fsmount.UserSearch) (users, foreign []string, err error) {
	return search.Run()
}

func (linux) watchFileSystem(d Disk) (deviceFile, error) {
	_, own, err := d.mounts()
	if own == nil {
		return nil, cmp.Or(err, os.ErrNotExist)
	}
	return fsmount.NewWatch(own)
}

func (linux) startKeeper(device, record string) error { return keeper.Start(device, record) }

func (linux) askKeeper(ctx context.Context, d Disk, request keeper.Request) error {
	return d.keeperSocket().Ask(ctx, request)
}

func (linux) stopKeeper(ctx context.Context, d Disk) { d.keeperSocket().Stop(ctx) }

func (linux) startOverlay(ctx context.Context, d Disk, args []string) (string, error) {
	return d.overlay().Socket(), d.overlay().Start(ctx, args)
}

func (linux) upload(ctx context.Context, d Disk, progress func(sent, total int64)) error {
	return d.overlay().Upload(ctx, progress)
}

func (linux) removeOverlay(d Disk) error {
	if !d.writesLocally() {
		return nil
	}
	return d.overlay().Remove()
}
