package drivesetup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/node/blockdev"
	"github.com/localsnap/localsnap/cmd/internal/node/drives"
	"github.com/localsnap/localsnap/internal/durable"
	"github.com/localsnap/localsnap/internal/quote"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// scanPeriod is the interval at which a drive that is absent is looked for.
	scanPeriod = 500 * time.Millisecond
	// mountRetry is the pause after a device could not be read or mounted.
	mountRetry = 10 * time.Second
)

// MountAll mounts the machine's drives, and waits for those that are absent. One that hangs does not delay
// the others. If ctx ends, MountAll abandons the calls that hang.
func (m Machine) MountAll(ctx context.Context, log *slog.Logger) error {
	if m.devices == nil {
		m.devices = blockdev.All
	}
	removed, err := m.dropRemoved()
	if err != nil {
		log.Warn("cannot release the drives that were removed", "err", err)
	}
	entries, err := m.entries()
	var all sync.WaitGroup
	for _, e := range removed {
		all.Go(func() {
			if err := m.unmount(ctx, e); err != nil {
				log.Warn("cannot unmount a drive that was removed", "err", err)
			}
		})
	}
	for _, e := range entries {
		if e.Formatting == "" {
			all.Go(func() { m.await(ctx, e, log.With("dir", m.mountPoint(e))) })
		}
	}
	done := make(chan struct{})
	go func() {
		all.Wait()
		close(done)
	}()
	select {
	case <-done:
	case <-ctx.Done():
	}
	return err
}

// ReleaseRemoved unmounts the drives that the node has removed, and deletes their entries.
func (m Machine) ReleaseRemoved(ctx context.Context) error {
	removed, err := m.dropRemoved()
	for _, e := range removed {
		err = errors.Join(err, m.unmount(ctx, e))
	}
	return err
}

// dropRemoved deletes the entries of removed drives, and returns them. The caller unmounts them without the
// lock, because they may hang.
func (m Machine) dropRemoved() (removed []entry, err error) {
	unlock, err := m.Lock()
	if err != nil {
		return nil, err
	}
	defer unlock()
	table, err := drives.Load(m.NodeDir())
	if err != nil {
		return nil, err
	}
	entries, err := m.entries()
	for _, e := range entries {
		if table.RemovedAt(m.mountPoint(e)) {
			removed, err = append(removed, e), errors.Join(err, os.Remove(m.entryFile(e)))
		}
	}
	return removed, err
}

// await returns when the drive of an entry is mounted, when the entry is deleted, or when ctx ends.
func (m Machine) await(ctx context.Context, e entry, log *slog.Logger) {
	var examined sync.Map // the devices that are being read, or have another file system; by path and fingerprint
	var mounting sync.Mutex
	began, warn := time.Now(), sync.OnceFunc(func() { log.Warn("waiting for a drive", "uuid", e.UUID, "source", e.Source) })
	_ = sleep.Until(ctx, scanPeriod, func() (bool, error) { // fails only if ctx ends
		if mounted, _ := blockdev.Mounted(m.mountPoint(e)); mounted {
			log.Info("the drive is mounted")
			return true, nil
		}
		if _, err := os.Stat(m.entryFile(e)); errors.Is(err, fs.ErrNotExist) {
			return true, nil
		}
		if time.Since(began) > mountRetry {
			warn()
		}
		if e.Source != "" {
			if err := m.bind(e); err != nil {
				log.Debug("cannot mount a directory", "err", err)
			}
			return false, nil
		}
		for _, d := range m.devices() {
			key := d.Path + d.Fingerprint()
			if _, known := examined.LoadOrStore(key, true); known {
				continue
			}
			go func() { // ends when the device replies
				if err := m.offer(ctx, e, d, &mounting); err != nil {
					log.Warn("cannot read or mount a device", "err", err)
					time.AfterFunc(mountRetry, func() { examined.Delete(key) })
				}
			}()
		}
		return false, nil
	})
}

// offer mounts a device if it has the entry's file system. The user of a volume could give it any UUID,
// so attached disks are never read.
func (m Machine) offer(ctx context.Context, e entry, d blockdev.Device, mounting *sync.Mutex) error {
	if d.Attached() {
		return nil
	}
	if found, err := d.MayHave(e.UUID); err != nil || !found {
		return err
	}
	mounting.Lock() // two devices may have the UUID
	defer mounting.Unlock()
	return m.mountDevice(ctx, e, d)
}

func (m Machine) mountDevice(ctx context.Context, e entry, d blockdev.Device) error {
	if mounted, err := m.prepareMountPoint(e); err != nil || mounted {
		return err
	}
	signatures, err := d.Signatures(ctx)
	if err != nil {
		return err
	}
	// A member of a RAID 1 can show the UUID of the array's file system.
	if len(signatures) != 1 || !signatures[0].Mountable() || signatures[0].UUID != e.UUID.String() {
		return fmt.Errorf("%s has %v, and not just the file system %v", d.Path, signatures, e.UUID)
	}
	err = unix.Mount(d.Path, m.mountPoint(e), signatures[0].Type, unix.MS_NOATIME|unix.MS_NODEV|unix.MS_NOEXEC|unix.MS_NOSUID, "")
	if err != nil {
		return fmt.Errorf("mount %s at %s: %w; see the kernel's log", d.Path, m.mountPoint(e), err)
	}
	return nil
}

// bind mounts a directory, unless its own file system is not mounted.
func (m Machine) bind(e entry) error {
	if mounted, err := m.prepareMountPoint(e); err != nil || mounted {
		return err
	}
	if mounted, _ := blockdev.Mounted(e.SourceMount); !mounted {
		return fmt.Errorf("nothing is mounted at %s", e.SourceMount)
	}
	if err := unix.Mount(e.Source, m.mountPoint(e), "", unix.MS_BIND, ""); err != nil {
		return fmt.Errorf("mount %s at %s: %w", e.Source, m.mountPoint(e), err)
	}
	return nil
}

// prepareMountPoint creates a mount point in which the node cannot write, and reports whether it is in use.
func (m Machine) prepareMountPoint(e entry) (mounted bool, err error) {
	dir := m.mountPoint(e)
	if mounted, err := blockdev.Mounted(dir); err != nil || mounted {
		return mounted, err
	}
	return false, errors.Join(durable.MkdirAll(dir, 0o755), os.Chmod(dir, 0o555))
}

// unmount unmounts an entry if it is mounted, and removes its mount point.
func (m Machine) unmount(ctx context.Context, e entry) error {
	dir := m.mountPoint(e)
	err := awaitRelease(ctx, func() error {
		err := unix.Unmount(dir, unix.UMOUNT_NOFOLLOW)
		if err == unix.EINVAL || err == unix.ENOENT { // not mounted
			return nil
		}
		return err
	})
	if err == unix.EBUSY {
		return fmt.Errorf("%s is still in use: see which process has it open with fuser -vm %[2]s, and then run umount %[2]s", dir, quote.Argument(dir))
	}
	if err != nil {
		return fmt.Errorf("unmount %s: %w", dir, err)
	}
	_ = os.Remove(dir) // an empty directory does no harm
	return nil
}
