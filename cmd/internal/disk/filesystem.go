package disk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/ext4"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/keeper"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/loopdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/signature"
	"github.com/localsnap/localsnap/internal/program"
)

// A fileSystem describes how one type of file system is created, mounted and grown.
type fileSystem struct {
	// mkfs overwrites existing signatures and uses 4 KiB blocks, which match the volume's
	// blocks and work with either sector size. XFS has them by default. The default of the others
	// can be the page size, and a kernel with smaller pages could not mount the result.
	mkfs []string
	// zeroed are flags that only newer versions of mkfs accept: the device reads as zeros.
	zeroed []string
	// portable are flags that turn off the features of newer versions of mkfs, which the tools of other machines may
	// not know. Older versions reject these flags.
	portable []string
	// options are default mount options.
	options []string
	// copyOptions are further ones for a copy that ends with its disk.
	copyOptions []string
	// ignoreLog is the mount option that skips the replay of the log.
	ignoreLog string
	// grow returns the command that grows the mounted file system to the size of its device.
	grow func(device, dir string) []string
}

var fileSystems = map[string]fileSystem{
	"ext4": {
		mkfs:        []string{"mkfs.ext4", "-q", "-F", "-b", "4096"},
		zeroed:      []string{"-E", "nodiscard,assume_storage_prezeroed=1"},
		portable:    []string{"-O", "^orphan_file"}, // e2fsprogs 1.46 does not know it
		copyOptions: []string{"noinit_itable"},      // each copy would zero the same inode tables again
		ignoreLog:   "norecovery",
		grow:        func(device, _ string) []string { return []string{"resize2fs", device} },
	},
	"xfs": {
		mkfs:      []string{"mkfs.xfs", "-q", "-f", "-K", "-s", "size=4096"},
		options:   []string{"nouuid"}, // a clone has the UUID of its source, which may be mounted too
		ignoreLog: "norecovery",
		grow:      func(_, dir string) []string { return []string{"xfs_growfs", dir} },
	},
	"btrfs": {
		mkfs:      []string{"mkfs.btrfs", "-q", "-f", "-K", "--sectorsize", "4096"},
		ignoreLog: "norecovery",
		grow:      func(_, dir string) []string { return []string{"btrfs", "filesystem", "resize", "max", dir} },
	},
}

// CheckFileSystem returns an error unless kind is empty or a file system that Attach can create.
func CheckFileSystem(kind string) error {
	if _, ok := fileSystems[kind]; kind != "" && !ok {
		return fmt.Errorf("unsupported file system %q: use ext4, xfs or btrfs", kind)
	}
	return nil
}

// format creates a file system if the volume is marked Formatting. Otherwise it verifies that
// the volume has the requested one, if any.
func (m *Machine) format(ctx context.Context, r *record, w Wish, mark client.Mark) error {
	kind := w.FileSystem
	if mark != client.Formatting && r.disk.kind().isJob() {
		return nil
	}
	if mark != client.Formatting {
		return r.disk.verifyFileSystem(ctx, kind)
	}
	if kind == "" && !r.disk.Encrypted {
		return fmt.Errorf("formatting %s was interrupted: attach it with --fs to start over", r.disk.Volume)
	}
	if !r.blank { // an interrupted mkfs may have left data
		if err := r.erase(ctx); err != nil {
			return err
		}
	}
	if kind == "" { // the LUKS header is all that was wanted
		return m.mark(ctx, r.disk, "")
	}
	r.blank = false
	if err := r.mkfs(ctx, fileSystems[kind], strings.Fields(w.MkfsOptions)); err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), m.timeout())
		defer cancel()
		return errors.Join(err, r.erase(ctx))
	}
	r.disk.Formatted = true
	return m.mark(ctx, r.disk, "")
}

// erase discards the whole disk.
func (r *record) erase(ctx context.Context) error {
	err := r.disk.host().discard(ctx, r.disk.Device)
	r.blank = err == nil
	return err
}

// mkfs creates a file system on an empty disk and flushes it.
func (r *record) mkfs(ctx context.Context, how fileSystem, options []string) error {
	device := []string{r.disk.Device}
	if r.disk.Encrypted { // its holes read as noise
		how.zeroed = nil
	}
	newer := slices.Concat(how.zeroed, how.portable)
	_, err := r.disk.host().run(ctx, r.dir, how.mkfs[0], slices.Concat(how.mkfs[1:], newer, options, device)...)
	if err != nil && len(newer) > 0 {
		_, err = r.disk.host().run(ctx, r.dir, how.mkfs[0], slices.Concat(how.mkfs[1:], options, device)...)
	}
	if err != nil {
		return err
	}
	return blockdevice.Sync(r.disk.Device)
}

// verifyFileSystem returns an error unless the disk has a file system of the given type. If kind
// is empty it does not read the disk, whose content is then the user's business.
func (d Disk) verifyFileSystem(ctx context.Context, kind string) error {
	if kind == "" {
		return nil
	}
	found, err := d.probe(ctx, "TYPE")
	switch {
	case err != nil || found == kind:
		return err
	case found == "":
		return fmt.Errorf("%s %w: refusing to format it", d.Volume, ErrHasData)
	}
	return fmt.Errorf("%s %w: %s, not %s", d.Volume, ErrOtherFileSystem, found, kind)
}

// fileSystemType returns the type of the disk's content, or "" if there is no signature. A job mounts only a copy, so it
// omits blkid's search for further signatures, which takes 35 round trips.
func (d Disk) fileSystemType(ctx context.Context) (string, error) {
	if d.kind().isJob() {
		if kind := signature.PlainFileSystem(d.Device); kind != "" {
			return kind, nil
		}
	}
	return d.probe(ctx, "TYPE")
}

// probe returns a blkid tag of the disk's file system, or "" if there is no signature.
func (d Disk) probe(ctx context.Context, tag string) (string, error) {
	value, err := d.host().probe(ctx, d.Device, tag)
	if errors.Is(err, signature.ErrAmbivalent) {
		return "", fmt.Errorf("%s %w: %w; attach it without --fs and --mount, and inspect it with wipefs", d.Volume, ErrOtherFileSystem, err)
	}
	return value, err
}

// Mount mounts a disk at dir, which it creates if necessary. The options are those of mount -o.
// Detach unmounts it.
//
// A writable ext4, xfs or btrfs is mounted with discard, so that deleting files frees space in
// the cluster. Pass nodiscard to turn that off.
//
// If ctx ends during the mount of a job's disk, Mount discards that disk.
func (m *Machine) Mount(ctx context.Context, name, dir string, options ...string) error {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return err
	}
	r, err := m.openConnected(ctx, name)
	if err != nil {
		return err
	}
	defer r.close()
	mounts, own, err := r.disk.mounts()
	switch {
	case err != nil:
		return err
	case own != nil && mounts.Recorded(dir) != nil:
		return nil
	case len(mounts) > 0:
		return fmt.Errorf("%s is already mounted at %s", r.disk.Volume, cmp.Or(own, mounts[0]).Mountpoint)
	}
	return m.setUpOrDiscard(ctx, r, func() error { return m.mount(ctx, r, dir, options) })
}

// mount mounts a locked disk that is not mounted yet.
func (m *Machine) mount(ctx context.Context, r *record, dir string, options []string) error {
	kind, err := r.disk.fileSystemType(ctx)
	if err != nil {
		return err
	}
	if kind == "" {
		return fmt.Errorf("%s %w", r.disk.Volume, ErrNoFileSystem)
	}
	if r.disk.kind() == draft {
		super, err := ext4.Read(r.disk.Device)
		if err != nil {
			return err
		}
		r.disk.KnownErrors = super.ErrorCount
	}

	dir, unlock, err := m.lockMountPoint(ctx, dir)
	if err != nil {
		return err
	}
	defer unlock()
	r.disk.Mount = dir
	if err := r.write(); err != nil {
		return err
	}
	mount := func() error {
		err := m.host().mount(ctx, r.dir, kind, r.disk.mountOptions(kind, options), r.disk.Device, r.disk.Mount)
		if err != nil && ctx.Err() == nil {
			return fmt.Errorf("%w: %w", ErrMountFailed, err)
		}
		return err
	}
	err = mount()
	if err == nil && r.disk.kind() == draft {
		return r.disk.askKeeper(ctx, keeper.OpenMount)
	}
	if errors.Is(err, ErrMountFailed) && r.disk.needsReplay(kind) {
		return fmt.Errorf("%s is read-only, so the kernel cannot replay the log of its file system, which was in use when its content was taken: "+
			"mount a snapshot, which gets a temporary copy, or a writable clone; %w", r.disk.Volume, err)
	}
	if err == nil || kind != "btrfs" || !r.disk.btrfsTwinMounted(ctx) {
		return err
	}
	if !r.disk.isTemporaryCopy() || r.disk.ReadOnly {
		return fmt.Errorf("%w; a btrfs with the same UUID is mounted here, and Linux before 6.7 cannot mount both: change the UUID of the clone with btrfstune -m", err)
	}
	// The copy is deleted on detach, so its UUID is free to change.
	if _, err := r.disk.host().run(ctx, r.dir, "btrfstune", "-f", "-m", r.disk.Device); err != nil {
		return err
	}
	return mount()
}

// needsReplay reports whether a disk that has failed to mount is read-only, and mounts if its log is ignored.
func (d Disk) needsReplay(kind string) bool {
	ignoreLog := fileSystems[kind].ignoreLog
	if !d.ReadOnly || ignoreLog == "" {
		return false
	}

	// A superblock that is attached to no directory ends with its descriptor.
	trial, err := unix.Fsopen(kind, unix.FSOPEN_CLOEXEC)
	if err != nil {
		return false
	}
	defer unix.Close(trial)
	err = unix.FsconfigSetString(trial, "source", d.Device)
	for _, option := range append([]string{"ro", ignoreLog}, fileSystems[kind].options...) {
		err = errors.Join(err, unix.FsconfigSetFlag(trial, option))
	}
	return err == nil && unix.FsconfigCreate(trial) == nil
}

// mountOptions puts the defaults before the caller's options, which override them.
func (d Disk) mountOptions(kind string, given []string) string {
	how, known := fileSystems[kind]
	readOnly := d.ReadOnly || d.Copy != "" // writes to a snapshot's copy would vanish with it

	// _netdev makes systemd unmount the disk before it stops the network and the gateway.
	options := append([]string{"_netdev"}, how.options...)
	if known && !readOnly {
		options = append(options, "discard")
	}
	if d.isTemporaryCopy() {
		options = append(options, how.copyOptions...)
	}
	options = append(options, given...)
	if readOnly {
		options = append(options, "ro")
	}
	return strings.Join(options, ",")
}

// btrfsTwinMounted reports whether a btrfs with the same UUID as the disk's is mounted.
func (d Disk) btrfsTwinMounted(ctx context.Context) bool {
	id, err := d.probe(ctx, "UUID")
	if err != nil || id == "" {
		return false
	}
	_, err = os.Stat("/sys/fs/btrfs/" + id)
	return err == nil
}

// Grow grows a disk to the current size of its volume, online, and then its file system if that
// is mounted read-write. After an error the disk remains usable at its old size. The error is
// ErrInUse for a Fuse disk, which grows only when it is attached again. The ext4 of a draft also grows before its mount,
// unless it has the feature bigalloc. It then keeps its size, and Grow warns of that after the mount.
func (m *Machine) Grow(ctx context.Context, name string) error {
	return m.grow(ctx, name, true)
}

// GrowDevice is like Grow, but leaves the file system to the disk's user.
func (m *Machine) GrowDevice(ctx context.Context, name string) error {
	return m.grow(ctx, name, false)
}

func (m *Machine) grow(ctx context.Context, name string, withFileSystem bool) error {
	r, err := m.openConnected(ctx, name)
	if err != nil {
		return err
	}
	defer r.close()
	if r.disk.ReadOnly || r.disk.Copy != "" {
		return nil
	}
	if err := m.growDevice(ctx, r); err != nil {
		return err
	}
	if !withFileSystem {
		return nil
	}
	mounts, _, err := r.disk.mounts()
	if err != nil {
		return err
	}
	if r.disk.kind() == draft && len(mounts) == 0 {
		return m.setUpOrDiscard(ctx, r, func() error { return r.growOffline(ctx) })
	}
	if r.disk.kind() == draft && mounts[0].FSType == "ext4" {
		super, fills, err := r.disk.inspectExt4()
		if err != nil || fills { // resize2fs may be too old for it, like e2fsck
			return err
		}
		if super.Bigalloc {
			m.log().Warn(fmt.Sprintf("the file system of %s stays at %s, because resize2fs can corrupt an ext4 with bigalloc: --fresh begins with an empty one of the full size",
				r.disk.Volume, humanize.IBytes(super.Size)))
			return nil
		}
	}
	for _, mount := range mounts {
		if how, ok := fileSystems[mount.FSType]; ok && fsmount.Writable(mount) && fsmount.Reachable(mount) {
			grow := how.grow(r.disk.Device, mount.Mountpoint)
			_, err := r.disk.host().run(ctx, r.dir, grow[0], grow[1:]...)
			return err
		}
	}
	return nil
}

// e2fsckRepaired is the exit code with which e2fsck reports that the file system is now sound.
const e2fsckRepaired = 1

// growOffline repairs and grows an unmounted ext4, if necessary. Growing it online needs CAP_SYS_RESOURCE, which containers often lack.
// An interruption can corrupt the file system, so this suits only a draft.
func (r *record) growOffline(ctx context.Context) error {
	kind, err := r.disk.fileSystemType(ctx)
	if err != nil || kind != "ext4" {
		return err
	}

	super, fills, err := r.disk.inspectExt4()
	if err != nil {
		return err
	}
	// resize2fs needs -f to accept a file system without a full check. That flag also overrides its refusal of bigalloc.
	grows := !fills && !super.Bigalloc
	if !grows && !super.HasErrors { // e2fsck would fail if a newer version has formatted the disk
		return nil
	}

	// This only replays the journal, unless the file system has errors.
	if _, err := r.disk.host().run(ctx, r.dir, "e2fsck", "-p", r.disk.Device); err != nil && !program.ExitedWith(err, e2fsckRepaired) {
		return fmt.Errorf("the file system of %s has failed its check (--fresh begins with an empty one): %w", r.disk.Volume, err)
	}
	if grows {
		_, err = r.disk.host().run(ctx, r.dir, "resize2fs", "-f", r.disk.Device)
	}
	return err
}

// inspectExt4 returns the superblock of the disk's ext4, and reports whether that file system fills the disk.
func (d Disk) inspectExt4() (super ext4.Superblock, fills bool, err error) {
	size, err := d.Size()
	if err != nil {
		return super, false, err
	}
	super, err = ext4.Read(d.Device)
	return super, super.Fills(size), err
}

func (m *Machine) growDevice(ctx context.Context, r *record) error {
	d := r.disk
	reserved, err := m.reservation(ctx, d) // has the volume's current path
	if err != nil {
		return err
	}
	volume, err := call(ctx, m, m.API.ListFile, client.ListFileRequest{User: m.User, File: reserved.File})
	if err != nil {
		return err
	}
	below, err := d.transport().find(d)
	if err != nil {
		return err
	}
	size, err := blockdevice.Size(below)
	if err != nil {
		return err
	}
	if len(volume.FileInfos) == 1 && volume.FileInfos[0].FileLength > size {
		if d.Fuse {
			return fmt.Errorf("%s was extended while %w, and a --fuse disk cannot grow online: detach it and attach it again", d.Volume, ErrInUse)
		}
		if _, err := (kernel{}).reconnect(ctx, d); err != nil { // NBD reports the size only in the handshake
			return err
		}
	}
	if d.Encrypted { // also if the watcher has grown the device below
		if err := m.cryptsetup(ctx, r, "", "resize", "--disable-keyring", d.mapping()); err != nil {
			return err
		}
	}
	for _, name := range loopdevice.ReadOnlyOf(d.Device) {
		if err := loopdevice.Resize("/dev/" + name); err != nil {
			return err
		}
	}
	return nil
}

// Size returns the size of the disk's device in bytes.
func (d Disk) Size() (uint64, error) { return blockdevice.Size(d.Device) }
